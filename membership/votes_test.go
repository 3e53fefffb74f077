package membership

import (
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
)

// nextVoteChange returns a change that the leader could make now, on its own or on a learner's request.
func nextVoteChange(f *Facts, rng *rand.Rand) *raftlog.Change {
	var due []*raftlog.Change
	if c := Standby(f); c != nil {
		due = append(due, c)
	}
	for _, k := range f.Members {
		if p := Promote(f, k.Node, k.Nonce); p.Status == StatusPromoted {
			due = append(due, &p.Change)
		}
	}

	if len(due) == 0 {
		return nil
	}
	return due[rng.IntN(len(due))]
}

func TestVotesSettleWhereTheyProtectTheQuorum(t *testing.T) {
	for seed := range uint64(3000) {
		rng := rand.New(rand.NewPCG(seed, 0))
		n := 3 + rng.IntN(7)
		f := factsOf(n, min(n, 3+rng.IntN(3)))
		disposable := rng.IntN(2) == 0
		staying := 0
		inZone := map[string]int{}
		for i := range f.Members {
			k := &f.Members[i]
			k.Zone = string(rune('a' + rng.IntN(3)))
			k.Liveness.Disposable = disposable
			switch draw := rng.IntN(8); {
			case draw == 0 && !k.Self:
				dead(k)
			case draw == 1 && !k.Self && disposable:
				k.Liveness.Departure = metastore.Drains
				k.Liveness.Automatic = true
			default:
				staying++
				inZone[k.Zone]++
			}
		}
		if !f.quorum(f.Conf, f.alive) {
			continue
		}

		for changes := 0; ; changes++ {
			c := nextVoteChange(f, rng)
			if c == nil {
				break
			}
			f.Conf = f.confAfter(*c)
			for i := range f.Members {
				f.Members[i].Seat = SeatOf(f.Conf, f.Members[i].Replica)
			}
			require.Less(t, changes, 10, "seed %d: the votes move back and forth", seed)
			require.Contains(t, []int{3, 4, 5}, len(f.Conf.Voters), "seed %d", seed)
			require.True(t, f.quorum(f.Conf, f.alive), "seed %d", seed)
			require.Equal(t, SeatVoter, f.Members[0].Seat, "seed %d: the leader keeps its vote", seed)
		}

		reliable := func(k *Known) bool { return f.alive(k) && !k.Liveness.Draining() }
		if staying >= 3 {
			require.True(t, f.quorum(f.Conf, func(k *Known) bool { return reliable(k) && !k.Self }), "seed %d: one more may fail", seed)
		}
		if !disposable && staying >= 3 {
			require.Equal(t, min(staying, 5), f.reliableVoters(), "seed %d: no vote is withheld", seed)
		}

		fiveSpread := min(inZone["a"], 2)+min(inZone["b"], 2)+min(inZone["c"], 2) >= 5
		if len(inZone) == 3 && (disposable || fiveSpread) {
			for zone := range inZone {
				outside := func(k *Known) bool { return reliable(k) && k.Zone != zone }
				require.True(t, f.quorum(f.Conf, outside), "seed %d: zone %s may fail", seed, zone)
			}
		}
	}
}

func TestVotesSettleAmongFixedNewAndStoppingMembers(t *testing.T) {
	for seed := range uint64(3000) {
		rng := rand.New(rand.NewPCG(seed, 0))
		n := 3 + rng.IntN(7)
		f := factsOf(n, min(n, 3+rng.IntN(3)))
		var fixed, staying int
		for i := range f.Members {
			k := &f.Members[i]
			if seed%2 == 0 {
				k.Zone = string(rune('a' + rng.IntN(3)))
			}
			if rng.IntN(3) > 0 {
				k.Liveness.Disposable = true
				k.Standing.Managed = true
				k.Standing.Probation = rng.IntN(2) == 0
				k.Standing.Stopping = rng.IntN(6) == 0 && !k.Self
			}
			fixed += oneIf(!k.Liveness.Disposable)
			staying += oneIf(!k.stopping())
		}

		for changes := 0; ; changes++ {
			c := nextVoteChange(f, rng)
			if c == nil {
				break
			}
			require.Less(t, changes, 15, "seed %d: the votes move back and forth", seed)
			for _, r := range c.Voters {
				require.False(t, f.byReplica(r).stopping(), "seed %d", seed)
				require.False(t, f.byReplica(r).Standing.Probation && len(c.Learners) == 0, "seed %d: it replaces no voter", seed)
			}

			f.Conf = f.confAfter(*c)
			for i := range f.Members {
				f.Members[i].Seat = SeatOf(f.Conf, f.Members[i].Replica)
			}
		}

		if staying >= 3 {
			require.Len(t, f.Conf.Voters, f.reliableVoters(), "seed %d: a stopping member votes", seed)
		}
		if fixed >= 2 {
			require.True(t, f.quorum(f.Conf, func(k *Known) bool { return !k.Liveness.Disposable }), "seed %d", seed)
		}
	}
}
