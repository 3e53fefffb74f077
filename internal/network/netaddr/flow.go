package netaddr

import (
	"sync/atomic"
	"time"
)

const (
	// unknownResponse is the size that is expected of a flow's first response, in bytes. It is that of a usual fetch.
	unknownResponse = 1 << 20
	// largeResponse is the size from which a slow response may mean a full link, in bytes.
	largeResponse = 64 << 10
	// delayMemory is how long a response says something about the link.
	delayMemory = 2 * time.Second
)

// A Flow predicts the next response in a series of similar reads, such as the fetches of one reader.
// The zero value is ready to use, and it is safe for concurrent use.
type Flow struct {
	expected atomic.Int64             // 0 until it is known
	last     atomic.Pointer[delivery] // nil unless the last response was large
}

// A delivery is the time of a request and its response.
type delivery struct{ sent, arrived time.Time }

// Expected returns the predicted size in bytes, which is positive.
func (f *Flow) Expected() int {
	if bytes := f.expected.Load(); bytes > 0 {
		return int(bytes)
	}
	return unknownResponse
}

// Note records the size of a response. The prediction rises at once and falls slowly, so that a mix of sizes
// counts as large.
func (f *Flow) Note(bytes int) {
	f.expected.Store(max(int64(bytes), f.expected.Load()*7/8, 1))
}

// NoteWaiting records that the flow's reads get no responses at present, and so do not use the link.
func (f *Flow) NoteWaiting() { f.expected.Store(1) }

// NoteTime records when a response of the given size was requested, and when it arrived.
func (f *Flow) NoteTime(bytes int, sent, arrived time.Time) {
	if bytes < largeResponse {
		f.last.Store(nil)
		return
	}
	f.last.Store(&delivery{sent, arrived})
}

// Delay returns how long a response may now spend behind others on the link. A caller should wait that much longer
// before it sends its request elsewhere, which would only add to the queue.
func (f *Flow) Delay(now time.Time) time.Duration {
	last := f.last.Load()
	if last == nil || now.Sub(last.arrived) > delayMemory {
		return 0
	}
	return 2 * last.arrived.Sub(last.sent)
}
