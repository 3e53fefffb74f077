package metastore

import (
	"crypto/sha256"
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/raftlog"
)

// During a rolling upgrade, this build must compute the same state as the first
// release. The expected digest comes from running this test in that release.
func TestVersion3StatesMatchTheFirstRelease(t *testing.T) {
	sum := sha256.New()
	for seed := range uint64(12) {
		r, v := rand.New(rand.NewPCG(seed, 0)), seeded(t, testGenesis(1+int(seed%3)))
		v.mustApply(t, setVersion{3})
		for step := range 150 {
			n, i := 1+r.IntN(5), raftlog.Incarnation{byte(1 + r.IntN(4))}
			node, nonce := raftlog.NodeID(n), raftlog.Nonce{byte(n)}
			create := createTopic{i, fmt.Sprint("topic-", i[0]), TopicConfig{Partitions: r.Uint32N(4), Replicas: r.Uint32N(3)}}
			choices := []command{
				create, create, endHold{0}, setRetention{i, Retention{Bytes: r.Int64N(3)}},
				admit{Admission{fmt.Sprint("node-", n), nonce, "host:1", typeStateAgreed, false, 0, 0, false}, 0},
				setDeparture{node, nonce, Departure(r.IntN(2))}, markDead{{node, 0}}, setAddress{node, nonce, "host:2"},
			}
			if _, p, err := newTx(v).partitionOf(i, 0); err == nil && p.Target == nil {
				choices = append(choices, startMove{MoveRequest{i, 0, p.Generation, node - 1, p.Replicas[0].Replica}, 1})
			} else if err == nil {
				end := endMove{i, 0, p.Generation, p.Target.Add.Replica}
				choices = append(choices, finishMove{end}, cancelMove{end})
			}
			if step > 100 {
				choices = append(choices, retireTopic{i, 1, 1000, 61_000}, topicDeleting{i}, topicDeleted{i})
			}
			c := choices[r.IntN(len(choices))]
			value, refusal := v.exec(t, c)
			hash, err := stateHash(v)
			require.NoError(t, err)
			fmt.Fprintf(sum, "%x %x %t %x\n", encodeCommand(c), encodeResponse(proposeResponse{value: value}), refusal == nil, hash[:])
		}
	}
	require.Equal(t, "32fb68832d1607bc861fca16f5a6fe4cbe5ead81582ef949f3bc0343a683bdbe", fmt.Sprintf("%x", sum.Sum(nil)))
}
