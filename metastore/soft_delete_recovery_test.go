package metastore

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/raftlog"
)

// partitionModel models how package topic closes and reopens a partition.
type partitionModel struct {
	last uint64
	open bool
}

// partitionEntry is a partition log entry that closes or reopens it.
type partitionEntry struct {
	retire bool
	number uint64
}

// apply reports whether the partition ends up in the requested state.
func (b *partitionModel) apply(o partitionEntry) bool {
	if o.number < b.last || o.retire && o.number == b.last && b.open {
		return false
	}
	*b = partitionModel{o.number, !o.retire}
	return true
}

func (b partitionModel) takes() bool { return b.last == 0 || b.open }

// forkedCluster has one topic with one partition. Any entry ever derived from older metadata
// may arrive late.
type forkedCluster struct {
	t      *testing.T
	state  memView
	part   partitionModel
	epoch  uint64
	states []memView // the predecessors of state
	parts  []partitionModel
	late   []partitionEntry
}

func (f *forkedCluster) head() topicHead {
	head, ok := newTx(f.state).topic(inc(1))
	require.True(f.t, ok)
	return head
}

// entries returns the partition entries that a node with the current metadata would propose.
func (f *forkedCluster) entries() (all []partitionEntry) {
	head := f.head()
	if head.State == TopicRetiring {
		all = append(all, partitionEntry{true, head.Deletion.First})
	}
	if n := takenBack(head.State, head.Deletion.Number, f.epoch); n > 0 {
		all = append(all, partitionEntry{false, n})
	}
	return all
}

// step applies c to the metadata unless it is rejected.
func (f *forkedCluster) step(c command) {
	before := maps.Clone(f.state)
	if _, refusal := f.state.exec(f.t, c); refusal != nil {
		f.state = before
		return
	}
	f.states = append(f.states, before)
	f.late = append(f.late, f.entries()...)
}

func (f *forkedCluster) entry(o partitionEntry) bool {
	f.parts = append(f.parts, f.part)
	return f.part.apply(o)
}

// recover truncates both logs at random points.
func (f *forkedCluster) recover(rng *rand.Rand) {
	f.epoch++
	if n := rng.IntN(len(f.states) + 1); n < len(f.states) {
		f.state, f.states = f.states[n], f.states[:n]
	}
	if n := rng.IntN(2*len(f.parts) + 1); n < len(f.parts) {
		f.part, f.parts = f.parts[n], f.parts[:n]
	}
	f.states = append(f.states, maps.Clone(f.state))
	f.state.mustApply(f.t, recovery{f.epoch, [16]byte{byte(f.epoch)}, 3000, []RecoveredMember{{1, raftlog.Nonce{1}, raftlog.ReplicaID(makeID(f.epoch, 1))}}, nil, nil})
	f.late = append(f.late, f.entries()...)
}

// A topic is soft-deleted and undeleted in random order, while forced recoveries truncate both
// logs and old partition entries arrive late, even from lost metadata. The partition must be
// closed whenever the topic is retired, and the next entry must always bring it in line with
// the metadata.
//
// Property: I11, R33, P9
func TestRetiredPartitionsStayClosed(t *testing.T) {
	longtest.SkipSlow(t)
	for seed := range uint64(300) {
		rng := rand.New(rand.NewPCG(seed, 17))
		f := &forkedCluster{t: t, state: seeded(t, testGenesis(3)).atVersion2(t)}
		f.state.mustApply(t, setVersion{3}, createTopic{inc(1), "orders", TopicConfig{Partitions: 1}})
		var story []string
		for range 30 {
			head := f.head()
			n := head.Deletion.Number
			what := rng.IntN(12)
			switch what {
			case 0, 1, 2:
				f.step(retireTopic{inc(1), nextDeletion(n, f.epoch), 1000, 61_000})
			case 3, 4:
				if first := head.Deletion.First; head.State == TopicRetiring && f.entry(partitionEntry{true, first}) {
					f.step(stepTopic{inc(1), first, TopicRetired, 0})
				}
			case 5:
				f.step(stepTopic{inc(1), n, TopicRestoring, 0})
			case 6, 7:
				if head.State == TopicRestoring && f.entry(partitionEntry{false, n}) {
					f.step(stepTopic{inc(1), n, TopicActive, 0})
				}
			case 8:
				f.recover(rng)
			default:
				if len(f.late) > 0 {
					f.entry(f.late[rng.IntN(len(f.late))])
				}
			}
			now := f.head()
			story = append(story, fmt.Sprintf("%d: %v %#x, partition %+v", what, now.State, now.Deletion.Number, f.part))
			if now.State == TopicRetired {
				for _, o := range f.late {
					part := f.part
					part.apply(o)
					require.False(t, part.takes(), "seed %d: %v, then %+v", seed, story, o)
				}
			}
			for _, o := range f.entries() {
				part := f.part
				require.True(t, part.apply(o), "seed %d: %v, then %+v", seed, story, o)
				require.Equal(t, !o.retire, part.takes())
			}
			if now.State == TopicActive && len(f.entries()) == 0 {
				require.True(t, f.part.takes(), "seed %d: %v", seed, story)
			}
		}
	}
}
