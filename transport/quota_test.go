package transport_test

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/pipenet"
	"github.com/stelelog/stele/transport"
)

// A busyMember holds each request to "wait" until its caller leaves.
type busyMember struct {
	*site
	held atomic.Int64 // bytes
}

const (
	userBytes    = 256 << 10
	requestBytes = 16 << 10
)

// withBusyMember runs f with a member that has 16 users, and whose queues suit a memory budget of 1 MiB.
func withBusyMember(t *testing.T, limits transport.UserLimits, f func(t *testing.T, m *busyMember)) {
	synctest.Test(t, func(t *testing.T) {
		users := map[string][][]byte{}
		for i := range 16 {
			users[fmt.Sprint("user ", i)] = [][]byte{key(fmt.Sprint("user ", i))}
		}

		m := &busyMember{site: &site{T: t, pipes: newPipes()}}
		m.make = pipenet.Pipe
		m.member = m.tcp(t, "m:1", new(vault).set(users, "member").use, func(c *transport.TCPConfig) {
			c.UserLimits = limits
			c.QueueBytes.Answers = userBytes / 2
		})
		start(t, m.member, "m", &host{call: func(ctx context.Context, from transport.Peer, method string, req []byte) ([]byte, error) {
			m.held.Add(int64(len(req)))
			defer m.held.Add(-int64(len(req)))
			return whoami{}.HandleCall(ctx, from, method, req)
		}})
		f(t, m)
	})
}

// fill makes a peer send requests of so many bytes in all, which last until end is called.
func (m *busyMember) fill(from *transport.TCP, bytes int) (end func()) {
	ctx, cancel := context.WithTimeout(m.Context(), time.Hour)
	var calls sync.WaitGroup
	for range bytes / requestBytes {
		calls.Go(func() { _, _ = from.Call(ctx, "m:1", "wait", make([]byte, requestBytes)) })
	}
	synctest.Wait()

	end = func() {
		cancel()
		calls.Wait()
	}
	m.Cleanup(end)
	return end
}

func (m *busyMember) write(from *transport.TCP) error {
	_, err := from.Call(m.Context(), "m:1", "user", make([]byte, requestBytes))
	return err
}

func TestClientsWithoutAUserAreLimitedTogether(t *testing.T) {
	withBusyMember(t, transport.UserLimits{Bytes: userBytes}, func(t *testing.T, m *busyMember) {
		var ends []func()
		for range 64 {
			ends = append(ends, m.fill(m.client("c", proving("member")), userBytes/4))
		}
		require.LessOrEqual(t, m.held.Load(), int64(userBytes+requestBytes))

		late := m.client("late", proving("member"))
		require.ErrorIs(t, m.write(late), transport.ErrUnreachable)
		require.Empty(t, m.userOf(late), "a small request passes")
		require.NoError(t, m.write(m.client("named", proving("user 0"))))

		before := m.held.Load()
		m.fill(m.node("peer", proving("member")), 8*userBytes)
		require.EqualValues(t, 8*userBytes, m.held.Load()-before, "members are not limited")

		for _, end := range ends {
			end()
		}
		synctest.Wait()
		require.NoError(t, m.write(late))
	})
}

func TestAllUsersAreLimitedTogether(t *testing.T) {
	withBusyMember(t, transport.UserLimits{Bytes: userBytes}, func(t *testing.T, m *busyMember) {
		var ends []func()
		quiet := m.client("quiet", proving("user 15"))
		for i := range 15 * 4 {
			ends = append(ends, m.fill(m.client("c", proving(fmt.Sprint("user ", i/4))), userBytes/4))
		}
		require.Less(t, m.held.Load(), int64(5*userBytes))
		require.NoError(t, m.write(quiet), "the other users cannot keep one out")

		for _, end := range ends {
			end()
		}
		synctest.Wait()
		m.fill(quiet, userBytes/4)
		require.EqualValues(t, userBytes/4, m.held.Load())
	})
}

func TestTightUserLimitsSpareClientsWithoutAUser(t *testing.T) {
	withBusyMember(t, transport.UserLimits{Bytes: 64 << 10, Connections: 1, Requests: 1}, func(t *testing.T, m *busyMember) {
		// That much is the buffer of a producer with the member's memory budget.
		m.fill(m.client("producer", proving("member")), userBytes/2)
		require.EqualValues(t, userBytes/2, m.held.Load())
		require.NoError(t, m.write(m.client("other", proving("member"))))
	})
}

func TestABurstOfClientsWithoutAUserWaitsAndIsNotRejected(t *testing.T) {
	withBusyMember(t, transport.UserLimits{Bytes: userBytes}, func(t *testing.T, m *busyMember) {
		end := m.fill(m.client("a", proving("member")), userBytes/2)
		m.fill(m.client("b", proving("member")), userBytes/2)

		began := time.Now()
		time.AfterFunc(time.Second, end)
		require.NoError(t, m.write(m.client("c", proving("member"))))
		require.Equal(t, time.Second, time.Since(began))
		require.Zero(t, m.member.Stats().Limited)
	})
}
