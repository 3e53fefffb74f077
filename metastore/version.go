package metastore

import (
	"context"

	"github.com/stelelog/stele/raftlog"
)

// The cluster version determines which commands may be proposed, and therefore which builds can
// be members.
//
//	1  types up to 10   the first release's commands, and setVersion, which needs
//	                    the support of every member
//	2  types up to 21   members, moves, seed, recovery
//	3  types up to 29   proofs, retention, state hashes, soft deletion
//	4  types up to 40   partition entries that expire records and correct append times;
//	                    system, staged and compacted topics, resizing, zones
//	5  types up to 61   new commands of queues, groups and holds in partitions
//	6  types up to 70   swapping settings, copying replicas; new commands in stores and queues
//	7  type 71          new commands in stores and queues
//	8  types up to 75   disposable members, preferred leaders
//	9  types up to 78   placement that avoids members, request IDs
//	10 type 79          streams from other clusters in partitions
//	11 type 80          reports of those streams
//	12 types up to 84   changing an attachment's delay; moves that add two replicas; new requests and
//	                    commands of transactions and leases
//	13 type 85          new commands of key-value stores and queues; the eras of partitions
//
// A command is not proposed before the cluster has its version. If one reaches the log anyway,
// it is rejected at apply, but builds that do not know its type can no longer use the state.
const (
	firstVersion = 1 // the version of every new cluster

	// OldestVersion is the lowest cluster version at which this build serves. A store raises an older
	// cluster to it before it counts as caught up.
	OldestVersion = 9

	// NewestVersion is the highest cluster version that this build supports.
	NewestVersion = 13
)

// newestAt has the newest command type of each cluster version. A released entry never changes, so
// only an unreleased version may be tied to NewestCommand.
var newestAt = [NewestVersion + 1]CommandType{
	1:  typeCreateLimited,
	2:  typeEndHold,
	3:  typeStateAgreed,
	4:  typeSettleTopics,
	5:  typeSetDeduplication,
	6:  typeCopyReplicas,
	7:  typeVersion7,
	8:  typeAdmitDisposable,
	9:  typeIdentified,
	10: typeVersion10,
	11: typeVersion11,
	12: typeSetMoveWaits,
	13: NewestCommand,
}

// VersionOf returns the highest cluster version supported by a build with the given newest
// command type.
func VersionOf(newest CommandType) uint64 {
	version := uint64(NewestVersion)
	for version > firstVersion && newest < newestAt[version] {
		version--
	}
	return version
}

// NewestOf returns the newest command type proposed at a cluster version. As Config.Newest, it
// makes a node act like the release of that version.
func NewestOf(version uint64) CommandType {
	return newestAt[min(max(version, firstVersion), NewestVersion)]
}

// needs returns the cluster version that c requires.
func (c CommandType) needs() uint64 {
	// These raise the version themselves, after all members or survivors have shown their support.
	if c == typeSetVersion || c == typeRecover {
		return firstVersion
	}

	version := uint64(firstVersion)
	for version < NewestVersion && c > newestAt[version] {
		version++
	}
	return version
}

// allowedAt returns a *ClusterVersionError if c requires a higher cluster version.
func (c CommandType) allowedAt(version uint64) error {
	if needs := c.needs(); needs > firstVersion && needs > version {
		return &ClusterVersionError{Needs: needs, Has: version}
	}
	return nil
}

// setVersion raises the cluster version after the members have shown their support for it.
type setVersion struct{ Version uint64 }

func (setVersion) kind() CommandType            { return typeSetVersion }
func (c setVersion) appendBody(b []byte) []byte { return appendUint(b, c.Version) }

func (c setVersion) check() error {
	if c.Version < firstVersion {
		return invalid("Version", c.Version, "%d to %d", firstVersion, NewestVersion)
	}
	return nil
}

// apply stops the replica on an unsupported version, as for an unknown command. Rejecting it
// would diverge from the builds that support it.
func (c setVersion) apply(t *tx) (any, error) {
	if c.Version > NewestVersion {
		t.fail(&NewerStateError{"cluster version", c.Version, NewestVersion})
		return nil, nil
	}

	if k := t.cluster(); k.Version < c.Version {
		k.Version = c.Version
		t.put([]byte{tableCluster}, k.encode())
		t.changes = append(t.changes, change{cluster: true})
	}
	return nil, nil
}

// ClusterVersion returns the cluster version, or 0 if this node has no state yet. The result
// may be stale, but never decreases.
func (s *Store) ClusterVersion() (version uint64) {
	s.machine.read(func(c *catalog) { version = c.cluster.Version })
	return version
}

// ClusterID returns the ID of the cluster, or zero if this node has no state yet.
func (s *Store) ClusterID() (id raftlog.ClusterID) {
	s.machine.read(func(c *catalog) { id = c.cluster.ID })
	return id
}

// NewestApplied returns the newest command type ever applied. A build that does not support it
// cannot be a member. The result may be stale.
func (s *Store) NewestApplied() (newest CommandType) {
	s.machine.read(func(c *catalog) { newest = c.newest })
	return newest
}

// SetVersion irreversibly raises the cluster version, which excludes builds with a lower
// VersionOf. Every member must have announced support to the caller during its current
// leadership. It returns nil if the cluster already has the version, and
// *raftlog.NotLeaderError unless this node is the metadata leader.
func (s *Store) SetVersion(ctx context.Context, version uint64) error {
	if has := VersionOf(s.config.Newest); version > has {
		return invalid("Version", version, "%d to %d", firstVersion, has)
	}
	_, err := s.proposeAsLeader(ctx, setVersion{version})
	return err
}

// allowed checks the cluster version that c requires, and HoldTopics. The error has the outcome Retry, because
// the local state may be behind.
func (s *Store) allowed(c command) error {
	if err := s.Require(c.kind().needs()); err != nil {
		return err
	}
	return s.checkHold(c)
}

// Require returns a *ClusterVersionError if the locally known cluster version, which may be
// stale, is below version.
func (s *Store) Require(version uint64) error {
	has := s.ClusterVersion()
	if version <= firstVersion || version <= has {
		return nil
	}

	e := &ClusterVersionError{Needs: version, Has: has}
	if s.config.Behind != nil {
		e.Behind = s.config.Behind()
	}
	return e
}
