//go:build integration

package programs

import (
	"maps"
	"slices"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// takeQuorums takes the quorum from a few raft groups, one at a time, while all others keep theirs.
// Whatever updates two groups in turn then meets an unknown outcome in one of them.
func (p *program) takeQuorums() {
	groups := p.drawGroups()
	names := slices.Sorted(maps.Keys(groups))
	p.rng.Shuffle(len(names), func(i, j int) { names[i], names[j] = names[j], names[i] })
	for _, name := range names[:min(len(names), 5)] {
		outage, what := testcluster.NoMessages, "all messages"
		if p.rng.IntN(2) == 0 {
			outage, what = testcluster.NoCommits, "its acknowledgements"
		}
		d := drawFrom(p.rng, 3*time.Second, 15*time.Second, 15*time.Second, 35*time.Second)
		p.note("    %s loses %s for %v", name, what, d)
		end := p.c.TakeQuorum(groups[name], outage)
		p.c.Sleep(d)
		end()
		p.c.Sleep(3 * time.Second)
	}
}

// drawGroups returns the metadata group and a partition of each topic, also of hidden ones. It
// favors partition 0, which has the commands of a store, dead letters and the catalog of queues.
func (p *program) drawGroups() map[string]raftlog.GroupID {
	groups := map[string]raftlog.GroupID{"the metadata": storage.MetadataGroup}
	at := p.helper(-1)
	if at < 0 || p.c.Node(at).Internals().Meta == nil { // it has not joined yet
		return groups
	}
	for _, t := range p.c.Node(at).Internals().Meta.Topics() {
		if len(t.Partitions) > 0 {
			partition := drawFrom(p.rng, t.Partitions[0], drawFrom(p.rng, t.Partitions...))
			groups[stele.TopicPartition{Topic: t.Name, Partition: partition.Index}.String()] = partition.Group
		}
	}
	return groups
}
