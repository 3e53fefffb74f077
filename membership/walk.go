package membership

import "slices"

// Limits on the redirects that a walk accepts.
const (
	maxHints   = 4   // redirects followed per attempt
	maxLeaders = 8   // leader addresses remembered
	maxAddr    = 261 // address length in bytes
)

// recentLeaders holds up to 8 distinct addresses of recent or reported leaders, newest first. The
// zero value is empty.
type recentLeaders struct{ addrs []string }

// Remember adds addr, or moves it to the front.
func (l *recentLeaders) Remember(addr string) {
	at := slices.Index(l.addrs, addr)
	if at < 0 {
		at = min(len(l.addrs), maxLeaders-1)
	}
	l.addrs = slices.Concat([]string{addr}, l.addrs[:at], l.addrs[min(at+1, len(l.addrs)):])
}

// All returns the addresses, newest first.
func (l *recentLeaders) All() []string { return slices.Clone(l.addrs) }

// walk orders the addresses of one attempt to find the leader: recent leaders, then peers, each
// at most once. Up to four redirects are followed immediately.
type walk struct {
	check func(addr string) bool
	queue []string
	asked []string
	hints int
}

// newWalk starts an attempt that skips the address self. check validates an address for the
// transport; if it is nil, all addresses are valid.
func newWalk(peers []string, leaders *recentLeaders, self string, check func(string) bool) *walk {
	w := &walk{check: check, queue: slices.Concat(leaders.addrs, peers)}
	if self != "" {
		w.asked = append(w.asked, self)
	}
	return w
}

// Next returns the next address to try. ok is false if none remain.
func (w *walk) Next() (addr string, ok bool) {
	for len(w.queue) > 0 {
		addr = w.queue[0]
		w.queue = w.queue[1:]
		if addr != "" && !slices.Contains(w.asked, addr) {
			w.asked = append(w.asked, addr)
			return addr, true
		}
	}
	return "", false
}

// Hint makes the redirect target addr the next address and reports whether it did so. It
// ignores addresses that are invalid or were already tried, and redirects beyond the limit.
func (w *walk) Hint(addr string) bool {
	if w.hints == maxHints || !w.Good(addr) || slices.Contains(w.asked, addr) {
		return false
	}
	w.hints++
	w.queue = slices.Insert(w.queue, 0, addr)
	return true
}

// Good reports whether addr is a valid address.
func (w *walk) Good(addr string) bool {
	return addr != "" && len(addr) <= maxAddr && (w.check == nil || w.check(addr))
}
