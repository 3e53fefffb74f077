package queue

import (
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/feature/queue/queuestate"
)

func TestEachJobAheadFindsAWorkerAndNoPairHasARetry(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	for range 2000 {
		var b callBatch
		for range 1 + random.IntN(6) {
			c := &call{limit: 1 + random.IntN(3), done: make(chan struct{})}
			if c.ahead = c.limit == 1 && random.IntN(4) > 0; c.ahead {
				b.ahead++
			}
			b.limit += c.limit
			b.calls = append(b.calls, c)
		}

		candidates := make([]queuestate.Candidate, random.IntN(b.limit+b.ahead+1))
		for i := range candidates {
			candidates[i].Retry = random.IntN(4) == 0
		}
		var r reply
		for _, c := range fitAhead(candidates, b.limit, b.ahead) {
			m := Message{Attempt: 1}
			if c.Retry {
				m.Attempt += random.IntN(3) // a released job is a retry on its first attempt
			}
			r.messages = append(r.messages, m)
		}

		spare, _ := new(Queue).answer(new(callQueue), b, r)
		require.Empty(t, spare)
		require.GreaterOrEqual(t, len(r.messages), min(len(candidates), b.limit))
		for _, c := range b.calls {
			if len(c.messages) > c.limit {
				require.True(t, c.ahead)
				require.Equal(t, []Message{{Attempt: 1}, {Attempt: 1}}, c.messages)
			}
		}
	}
}
