package leasestate

import (
	"bytes"
	"context"
	"encoding/hex"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/storage"
)

func by(owner byte, op Op) Command {
	return Command{op, "a", Lease{Owner: [16]byte{owner}, TTL: time.Second}}
}

// One copy applies random commands. Another is restored from it before each.
func TestQueuesKeepTheirInvariants(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 0))
	s, restored, tickets := newStore(t), newStore(t), map[byte]uint64{}
	ops := []Op{OpQueue, OpQueue, OpQueue, OpQueue, OpRelease, OpRelease, OpSkip, OpTry, OpAcquire, OpBreak, OpRevoke}
	for offset := range storage.Offset(2000) {
		owner := byte(1 + rng.IntN(6))
		c := by(owner, ops[rng.IntN(len(ops))])
		c.Renewal = s.table.callOf("a")
		if c.Op == OpQueue {
			c.Token = tickets[owner]
		}
		old, first := s.table.leases["a"], waiter{}
		if q := s.table.queues["a"]; q != nil {
			first = q.waiters[0]
		}
		require.NoError(t, restored.Restore(bytes.NewReader(s.table.encode())))
		status := apply(t, s, offset, c)
		require.Equal(t, status, apply(t, restored, offset, c))
		require.Equal(t, s.table.encode(), restored.table.encode())

		l, held := s.table.leases["a"]
		q := s.table.queues["a"]
		switch {
		case status == StatusQueued:
			tickets[owner] = q.waiters[q.indexOf(c.Owner)].ticket
		case status == StatusGranted && l.Token == old.Token:
			require.False(t, old.broken, "a broken lease was renewed")
		case status == StatusGranted:
			inTurn := first.ticket == 0 || first.owner == c.Owner || c.Token != 0 && c.Token < first.ticket
			require.True(t, old.Token == 0 && (inTurn || c.Op == OpAcquire))
			delete(tickets, owner)
		}
		if q == nil {
			require.Zero(t, s.table.waiters+len(s.calls))
			continue
		}
		require.Len(t, q.waiters, s.table.waiters)
		require.Equal(t, s.table.waiters, restored.table.waiters)
		require.True(t, slices.IsSortedFunc(q.waiters, func(a, b waiter) int { return int(a.ticket) - int(b.ticket) }))
		require.Equal(t, !held, !q.waits(q.waiters[0].ticket), "the first waiter is called exactly while the name is free")
		require.Equal(t, !held, len(s.calls) == 1 && len(restored.calls) == 1)
	}
}

func TestOnlyTheLastCallSkipsWaiters(t *testing.T) {
	s := newStore(t)
	for i, c := range []Command{by(1, OpQueue), by(2, OpQueue), by(3, OpQueue), by(4, OpQueue), by(1, OpRelease)} {
		apply(t, s, storage.Offset(i), c)
	}
	skip := Command{OpSkip, "a", Lease{Renewal: s.table.callOf("a")}}
	apply(t, s, 5, skip)
	apply(t, s, 6, skip) // from another replica
	require.Equal(t, 2, s.table.waiters)
	require.Equal(t, StatusQueued, apply(t, s, 7, by(4, OpQueue)))
	apply(t, s, 8, Command{OpSkip, "a", Lease{Renewal: s.table.callOf("a")}})
	require.Equal(t, 1, s.table.waiters, "it has responded")
	require.Equal(t, StatusFree, apply(t, s, 9, by(5, OpTry)))
	require.Equal(t, StatusGranted, apply(t, s, 10, by(4, OpQueue)))

	s.table.waiters = maxWaiters
	require.Equal(t, StatusHeld, apply(t, s, 11, by(6, OpQueue)))
	require.Empty(t, s.table.queues)
}

func FuzzQueues(f *testing.F) {
	s := newStore(f)
	for i, c := range []Command{by(1, OpQueue), by(2, OpQueue), by(0, OpBreak)} {
		apply(f, s, storage.Offset(i), c)
	}
	owner := func(n int) string { return fmt.Sprintf("%02x", n) + strings.Repeat("00", 15) }
	for golden, data := range map[string][]byte{
		"01080161" + owner(2) + "0000e80700": by(2, OpQueue).Encode(),
		"0100010161" + owner(1) + "0101e80700" + "0000" + "010161" + "0101610001" + owner(2) + "0200": s.table.encode(),
		"0301610200": AwaitTurn("a", 2),
		"0301610001": AwaitHolder("a", 1),
	} {
		require.Equal(f, golden, hex.EncodeToString(data))
		f.Add(data)
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		s := newStore(t)
		_ = s.Restore(bytes.NewReader(data))
		for op := OpAcquire; op <= OpRevoke; op++ {
			apply(t, s, storage.Offset(op), by(2, op))
		}
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		_, _ = s.Query(ctx, data)
		require.Empty(t, s.polls)
	})
}
