package transport

import (
	"context"
	"sync"

	"github.com/stelelog/stele/internal/notify"
)

// UserLimits bounds what all clients of one user hold on one node together. Members are not
// limited. A zero field selects its default.
//
// The requests of all clients together, with or without a user, may hold twice Bytes, or four
// times QueueBytes.Calls up to 1 GiB if that is more. Further requests above 4 KiB wait unread.
// On a node, the latter is half of MemoryBytes. The later calls of their clients wait too. Uploads that need
// more than 2 s or have more than 2 MiB may fill only three quarters of that space, and those that do both only
// half. If many must wait for each other, raise Bytes or MemoryBytes. Responses and the requests of members are
// not counted.
type UserLimits struct {
	// Connections limits open connections. A client has one to each member, and while it reads a
	// second, which is not counted. A further client is refused with RefusedBusy, and tries again.
	// The default is 10,000, the range 1 to 1,048,576.
	Connections int
	// Requests limits the calls in progress, including long polls. Further ones fail with
	// ErrUnreachable. The default is 100,000, the range 1 to 16,777,216.
	Requests int
	// Bytes limits the requests being served and the responses not yet sent. At the limit,
	// requests above 4 KiB fail with ErrUnreachable. At twice the limit, the node stops reading
	// the user's requests, and replaces responses above 4 KiB by errors. One connection may use a
	// quarter of either amount. The default is 128 MiB, the range 64 KiB to 512 MiB.
	Bytes int
}

const (
	// connShare is the number of connections that it takes to use up a user's bytes, so that a
	// frozen client does not stall the user's other clients.
	connShare = 4
	// smallMessage is the size up to which a message has priority. It covers heartbeats and
	// acknowledgments, which must get past records that wait for a slow partition.
	smallMessage = 4 << 10
)

// responseDropped replaces a response for which its user has no buffer space.
type responseDropped struct{}

func (responseDropped) Error() string {
	return "transport: the response was dropped, because the user has too many unread bytes"
}
func (responseDropped) ErrorCode() string { return "answer_dropped" }

// accounts holds the account of each user that has connections.
type accounts struct {
	mu     sync.Mutex
	byUser map[string]*account
}

// An account is what one user holds.
type account struct {
	user string

	// These fields are guarded by accounts.mu.
	byProcess map[uint64]int // the open connections
	conns     int            // those that count against UserLimits.Connections

	mu           sync.Mutex
	calls, bytes int
	freed        notify.Signal
}

// A quota is one connection's part of an account. It is nil for a peer without a user, and then limits nothing.
type quota struct {
	t       *TCP
	account *account
	process uint64
	bytes   int // guarded by account.mu
}

// openQuota counts a user's connection. It returns nil if the user has too many.
func (t *TCP) openQuota(user string, process uint64) *quota {
	t.accounts.mu.Lock()
	defer t.accounts.mu.Unlock()

	a := t.accounts.byUser[user]
	if a == nil {
		a = &account{user: user, byProcess: make(map[uint64]int)}
		t.accounts.byUser[user] = a
	}

	if a.countsNextLocked(process) {
		if a.conns >= t.cfg.UserLimits.Connections {
			t.stats.limited.Add(1)
			return nil
		}
		a.conns++
	}

	a.byProcess[process]++
	return &quota{t: t, account: a, process: process}
}

// countsNextLocked reports whether a further connection of a process counts against the limit. The second does not, or
// the clients that read would take the places of others. Process 0 may stand for several.
func (a *account) countsNextLocked(process uint64) bool {
	return process == 0 || a.byProcess[process] != 1
}

// close releases all that the connection holds. Its goroutines must have ended.
func (q *quota) close() {
	if q == nil {
		return
	}
	q.release(q.bytes)

	q.t.accounts.mu.Lock()
	defer q.t.accounts.mu.Unlock()

	a := q.account
	a.byProcess[q.process]--
	if a.countsNextLocked(q.process) {
		a.conns--
	}

	if a.byProcess[q.process] == 0 {
		delete(a.byProcess, q.process)
	}
	if a.conns == 0 {
		delete(q.t.accounts.byUser, a.user)
	}
}

// fullLocked reports whether the user or the connection has reached its byte limit multiplied by
// times. Below that, one message of any size fits.
func (q *quota) fullLocked(times int) bool {
	limit := times * q.t.cfg.UserLimits.Bytes
	return q.account.bytes >= limit || q.bytes >= limit/connShare
}

// admit takes n bytes for a request that is about to be read, and reports false if there is no
// space. It waits while the user does not read its responses.
func (q *quota) admit(ctx context.Context, n int) bool {
	a := q.account
	a.mu.Lock()
	defer a.mu.Unlock()

	for q.fullLocked(2) && ctx.Err() == nil {
		freed := a.freed.Wait()
		a.mu.Unlock()
		select {
		case <-freed:
		case <-ctx.Done():
		}
		a.mu.Lock()
	}

	return q.takeLocked(n, 1)
}

func (q *quota) takeLocked(n, times int) bool {
	if n > smallMessage && q.fullLocked(times) {
		q.t.stats.limited.Add(1)
		return false
	}
	q.account.bytes += n
	q.bytes += n
	return true
}

// hold takes the bytes of a response, and reports false if there is no space.
func (q *quota) hold(it *item) bool {
	if q == nil {
		return true
	}
	q.account.mu.Lock()
	defer q.account.mu.Unlock()
	return q.takeLocked(it.cost(), 2)
}

// sent undoes hold for items that were written or dropped.
func (q *quota) sent(items ...item) {
	if q != nil {
		q.release(costOf(items))
	}
}

func (q *quota) release(n int) {
	if q == nil {
		return
	}
	q.account.mu.Lock()
	defer q.account.mu.Unlock()
	q.account.bytes -= n
	q.bytes -= n
	q.account.freed.Broadcast()
}

// beginCall counts a call, and reports false if the user has too many.
func (q *quota) beginCall() bool {
	if q == nil {
		return true
	}

	q.account.mu.Lock()
	defer q.account.mu.Unlock()
	if q.account.calls >= q.t.cfg.UserLimits.Requests {
		q.t.stats.limited.Add(1)
		return false
	}
	q.account.calls++
	return true
}

func (q *quota) endCall() {
	if q == nil {
		return
	}
	q.account.mu.Lock()
	defer q.account.mu.Unlock()
	q.account.calls--
}
