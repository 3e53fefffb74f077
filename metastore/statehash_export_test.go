package metastore

import (
	"maps"
	"slices"

	"github.com/stelelog/stele/raftlog"
)

// Damage changes a store's database and catalog without a log entry. f receives the whole
// state. Setting a nil value removes a key.
func Damage(s *Store, f func(state map[string][]byte, set func(key string, value []byte))) error {
	m := s.machine
	return m.db.run(func() error {
		state := map[string][]byte{}
		err := dump(m.db.newest(), func(key, value []byte) error {
			state[string(key)] = slices.Clone(value)
			return nil
		})
		if err != nil {
			return err
		}
		x := newTx(m.db.newest())
		f(maps.Clone(state), func(key string, value []byte) { x.writes[key] = value })
		if err := m.db.write(x); err != nil {
			return err
		}
		_, c, err := loadState(m.db.newest(), NewestCommand)
		if err != nil {
			return nil // Open will detect it
		}
		m.mu.Lock()
		defer m.mu.Unlock()
		m.mu.catalog = c
		return nil
	})
}

// Dump returns a store's state and its applied index.
func Dump(s *Store) (state map[string][]byte, at raftlog.Index, err error) {
	state = map[string][]byte{}
	src, err := s.machine.source()
	if err != nil {
		return nil, 0, err
	}
	err = s.machine.db.run(func() error {
		return dump(stateView{snapshotOf(src), src.generation}, func(key, value []byte) error {
			state[string(key)] = slices.Clone(value)
			return nil
		})
	})
	if err == nil {
		err = src.close()
	}
	return state, src.at.Index, err
}

// KeyOfTopic and the following functions expose keys and records to external tests.
func KeyOfTopic(i raftlog.Incarnation) string     { return string(keyIncarnation(tableTopic, i)) }
func KeyOfPartition(i raftlog.Incarnation) string { return string(keyPartition(i, 0)) }
func KeyOfName(name string) string                { return string(keyName(name)) }
func KeyOfTombstone(i raftlog.Incarnation) string { return string(keyIncarnation(tableTombstone, i)) }
func TombstoneOf(name string) []byte              { return encodeTombstone(name) }

// Keys of the records with the cluster version and the newest applied command type.
const (
	KeyOfCluster = string(rune(tableCluster))
	KeyOfFormat  = string(rune(tableFormat))
)

// ClusterAt returns the cluster record with a different version.
func ClusterAt(record []byte, version uint64) []byte {
	d := newDecoder(record)
	c := d.cluster()
	c.Version = version
	return c.encode()
}

// ClusterOf returns the cluster record with a different recovery epoch.
func ClusterOf(record []byte, epoch uint64) []byte {
	d := newDecoder(record)
	c := d.cluster()
	c.Epoch = epoch
	return c.encode()
}

// KeyOfMember returns the key of a member record.
func KeyOfMember(n raftlog.NodeID) string { return string(keyNode(tableMember, n)) }

// AppliedBy returns the applied record with different voters.
func AppliedBy(record []byte, voters ...raftlog.ReplicaID) []byte {
	d := newDecoder(record)
	at := d.applied()
	at.Conf = raftlog.ConfState{Voters: voters}
	return at.encode()
}

func FormatAt(newest CommandType) []byte { return format{layoutVersion, newest}.encode() }

// Held returns the number of states that a store has pinned.
func Held(s *Store) int {
	s.sources.mu.Lock()
	defer s.sources.mu.Unlock()
	return len(s.sources.mu.held)
}
