package transport

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/notify"
)

// UserLimits bounds what all clients of one user hold on one node together. Members are not
// limited. A zero field selects its default.
//
// Clients with a member's credential have no user, and share one limit on bytes: the larger of
// Bytes and twice QueueBytes.Answers. Once all clients together hold twice that, only the users
// that hold little may send large requests.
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
	// unnamedShare is connShare for the clients without a user. It leaves a producer its whole buffer.
	unnamedShare = 2
	// allShare is the number of such limits that all clients together may fill.
	allShare = 2
	// smallMessage is the size up to which a message has priority. It covers heartbeats and
	// acknowledgments, which must get past records that wait for a slow partition.
	smallMessage = 4 << 10
	// maxTurnWait is how long a request of a client without a user waits for space. The client's probes wait behind it,
	// so it must not make this node seem dead.
	maxTurnWait = 2 * time.Second
)

// responseDropped replaces a response for which its user has no buffer space.
type responseDropped struct{}

func (responseDropped) Error() string {
	return "transport: the response was dropped, because the user has too many unread bytes"
}
func (responseDropped) ErrorCode() string { return "answer_dropped" }

// accounts holds the account of each user that has connections. The clients without a user share that of "".
type accounts struct {
	mu     sync.Mutex
	byUser map[string]*account

	count atomic.Int64 // len(byUser)
	bytes atomic.Int64 // of all accounts
}

// An account is what one user holds.
type account struct {
	user     string
	maxBytes int
	share    int           // see connShare
	turn     chan struct{} // held by the first of the requests that wait for space; nil for a user

	// These fields are guarded by accounts.mu.
	byProcess map[uint64]int // the open connections
	conns     int            // those that count against UserLimits.Connections

	mu           sync.Mutex
	calls, bytes int
	freed        notify.Signal
}

// A quota is one connection's part of an account. It is nil for a member, and then limits nothing.
type quota struct {
	t       *TCP
	account *account
	process uint64
	bytes   int  // guarded by account.mu
	gaveUp  bool // its last large request got no space; owned by the reader
}

// isClient reports whether a peer is subject to a quota. Only a client has no address.
func isClient(p *Peer, l lane) bool { return p.User != "" || (p.Addr == "" && l == laneCalls) }

// unnamedBytes returns the limit of the clients without a user. They are trusted, so a small UserLimits.Bytes is not
// meant for them. The size of a queue shows how much memory the node has.
func (c *TCPConfig) unnamedBytes() int {
	return max(c.UserLimits.Bytes, 2*min(c.QueueBytes.Answers, 256<<20))
}

func (t *TCP) newAccount(user string) *account {
	a := &account{
		user:      user,
		maxBytes:  t.cfg.UserLimits.Bytes,
		share:     connShare,
		byProcess: make(map[uint64]int),
	}
	if user == "" {
		a.maxBytes = t.cfg.unnamedBytes()
		a.share = unnamedShare
		a.turn = make(chan struct{}, 1)
	}
	return a
}

// openQuota counts a user's connection. It returns nil if the user has too many.
func (t *TCP) openQuota(user string, process uint64) *quota {
	t.accounts.mu.Lock()
	defer t.accounts.mu.Unlock()

	a := t.accounts.byUser[user]
	if a == nil {
		a = t.newAccount(user)
		t.accounts.byUser[user] = a
		t.accounts.count.Add(1)
	}

	if a.countsNextLocked(process) {
		if user != "" && a.conns >= t.cfg.UserLimits.Connections {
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
		q.t.accounts.count.Add(-1)
	}
}

// fullLocked reports whether the user or the connection has reached its byte limit multiplied by
// times. Below that, one message of any size fits.
func (q *quota) fullLocked(times int) bool {
	limit := times * q.account.maxBytes
	return q.account.bytes >= limit || q.bytes >= limit/q.account.share
}

// crowdedLocked reports whether all clients together have reached their limit multiplied by times, and the user holds
// its part of them. That part is half of an even share, so other users cannot keep it out, and it adds little.
func (q *quota) crowdedLocked(times int) bool {
	all := &q.t.accounts
	limit := int64(times) * allShare * int64(q.t.cfg.unnamedBytes())
	return all.bytes.Load() >= limit && 2*all.count.Load()*int64(q.account.bytes) >= limit
}

// admit takes n bytes for a request that is about to be read, and reports false if there is no
// space. It waits while the user does not read its responses, and briefly during a burst of clients without a user.
func (q *quota) admit(ctx context.Context, n int) bool {
	a := q.account
	a.mu.Lock()
	defer a.mu.Unlock()

	for q.fullLocked(2) && ctx.Err() == nil {
		a.awaitReleaseLocked(ctx)
	}
	if a.turn == nil || n <= smallMessage {
		return q.takeLocked(n, 1)
	}

	// A rejected write takes the later ones of its producer with it, and all are sent again. In a burst it is
	// cheaper to leave the request in the socket. One wait in vain is enough to show that this is no burst.
	if !q.gaveUp && (a.bytes >= a.maxBytes || len(a.turn) > 0) {
		a.awaitTurnLocked(ctx)
	}
	q.gaveUp = !q.takeLocked(n, 1)
	return !q.gaveUp
}

// awaitTurnLocked waits up to maxTurnWait for space, behind the requests that came earlier. It unlocks a.mu meanwhile.
func (a *account) awaitTurnLocked(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, maxTurnWait)
	defer cancel()

	a.mu.Unlock()
	select {
	case a.turn <- struct{}{}:
		defer func() { <-a.turn }()
	case <-ctx.Done():
	}
	a.mu.Lock()

	for a.bytes >= a.maxBytes && ctx.Err() == nil {
		a.awaitReleaseLocked(ctx)
	}
}

// awaitReleaseLocked waits until bytes are released or ctx ends. It unlocks a.mu meanwhile.
func (a *account) awaitReleaseLocked(ctx context.Context) {
	freed := a.freed.Wait()
	a.mu.Unlock()
	defer a.mu.Lock()

	select {
	case <-freed:
	case <-ctx.Done():
	}
}

func (q *quota) takeLocked(n, times int) bool {
	if n > smallMessage && (q.fullLocked(times) || q.crowdedLocked(times)) {
		q.t.stats.limited.Add(1)
		return false
	}
	q.account.bytes += n
	q.bytes += n
	q.t.accounts.bytes.Add(int64(n))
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
	q.t.accounts.bytes.Add(-int64(n))
	q.account.freed.Broadcast()
}

// beginCall counts a call, and reports false if the user has too many.
func (q *quota) beginCall() bool {
	if q == nil {
		return true
	}

	q.account.mu.Lock()
	defer q.account.mu.Unlock()
	if q.account.user != "" && q.account.calls >= q.t.cfg.UserLimits.Requests {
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
