package transport

import (
	"maps"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/network/netaddr"
)

// A write returns long before its bytes arrive, so only the receiver of a frame knows whether they move. While a frame
// takes long to arrive, the receiver therefore sends receipts. Both ends then keep the connection open, and the dialer
// reports progress to the calls that wait for the frame. A fast link carries no receipts, and neither does a broken one.

const (
	// A receipt stands for at least receiptBytes of one frame, which took at least receiptEvery to arrive.
	receiptEvery = netaddr.ProgressEvery
	receiptBytes = 2 << 10
	// overtakenAfter is how much later than a call another must begin, for its response to show that the
	// first call does not wait for the link. It leaves the peer time to serve the first call.
	overtakenAfter = 250 * time.Millisecond
	// sharedQueueAfter is longer than the interval of a node's probes, and shorter than the first timeout of a write.
	sharedQueueAfter = 1500 * time.Millisecond
	// minLargeRequest is the size from which a request counts as netaddr.Progress.Large, in bytes.
	minLargeRequest = 1 << 10
)

// An arrival is the frame that a connection is reading.
type arrival struct {
	begun bool      // its first byte has arrived
	call  uint64    // the call that it answers, or 0
	since time.Time // of the last receipt, or of the first wait for more of the frame
	bytes int       // read since then
}

// add accounts for n more bytes. It reports whether a receipt is due, and its rate in bytes per second.
func (a *arrival) add(n int) (rate int, due bool) {
	a.bytes += n
	if a.bytes < receiptBytes {
		return 0, false
	}
	took := time.Since(a.since)
	if took < receiptEvery {
		return 0, false
	}

	rate = int(float64(a.bytes) / took.Seconds())
	a.since = a.since.Add(took)
	a.bytes = 0
	return rate, true
}

// awaitFrame waits for the start of the next frame, so that the time between two frames counts for neither.
func (c *conn) awaitFrame() error {
	c.arrival = arrival{}
	if c.lane == laneStream {
		return nil // it has no calls, and its writes may block for any time
	}

	if err := c.waitWithoutBuffer(); err != nil {
		return err
	}
	if _, err := c.br.Peek(1); err != nil {
		return err
	}

	c.arrival.begun = true
	if c.link != nil {
		c.arrival.call = peekResponseID(c.br)
	}
	return nil
}

// noteArrival accounts for n more bytes of the frame that has begun.
func (c *conn) noteArrival(n int) {
	if rate, due := c.arrival.add(n); due {
		c.out.ping(appendReceipt(nil, rate))
		c.noteProgress(c.arrival.call, rate)
	}
}

// noteCiphertext accounts for n bytes below TLS. A record of 16 KiB yields nothing until it is complete, which on a thin
// link takes longer than the timeouts.
func (c *conn) noteCiphertext(n int) {
	c.reads.Add(1)

	switch {
	case c.lane == laneStream: // it has no receipts; see awaitFrame
	case c.arrival.begun:
		c.noteArrival(n)
	default:
		c.arrival = arrival{begun: true, since: time.Now()}
	}
}

// notePing handles a ping, which may be a receipt.
func (c *conn) notePing(payload []byte) {
	if rate, ok := decodeReceipt(payload); ok {
		c.noteProgress(0, rate)
		return
	}
	c.noteKeepAlive(decodeKeepAlive(payload))
}

// noteProgress notes that a slow frame moves, in either direction. answered is the call that it answers, or 0.
func (c *conn) noteProgress(answered uint64, rate int) {
	c.expectPause(answered, rate)
	c.reportProgress(answered, rate)
}

// reportProgress keeps the connection open, and notifies the calls that may be waiting for its slow frame.
func (c *conn) reportProgress(answered uint64, rate int) {
	// A blocked write is not stuck. That also holds while a frame arrives, since the peer's receipts wait behind it.
	c.writes.Add(1)

	l := c.link
	if l == nil || l.lane != laneCalls {
		return
	}

	// The calls on the frame's own connection wait for it. Those on the first connection may also wait for the
	// second's responses, in a deep queue that both share.
	l.reportProgress(answered, rate)
	if l.bulk {
		l.t.link(linkTo{addr: l.addr, lane: laneCalls}).reportProgress(0, rate)
	}
	l.t.reportSharedQueue(l.addr, rate)
}

// reportProgress notifies the calls that may be waiting for a slow frame. It leaves out a call that a later one has
// overtaken, so a handler that hangs is noticed although the link stays full.
func (l *link) reportProgress(answered uint64, rate int) {
	calls, latest := l.pending()
	queued := time.Since(l.t.latestAnswered()) >= sharedQueueAfter
	for _, c := range calls {
		overtaken := latest.Sub(c.began) >= overtakenAfter
		if c.id == answered || !overtaken {
			netaddr.NoteProgress(c.ctx, netaddr.Progress{
				BytesPerSecond: rate,
				Large:          c.id == answered || c.large || l.bulk,
				Own:            c.id == answered,
				Queued:         queued,
			})
		}
	}
}

// reportSharedQueue notifies the large requests to other peers, if they seem to wait behind a slow frame to or from addr.
// The sign of a deep queue that all connections share is that no peer has answered any later call, not even a probe.
func (t *TCP) reportSharedQueue(addr string, rate int) {
	var others []*call
	for _, l := range t.allLinks() {
		if l.addr != addr {
			calls, _ := l.pending()
			others = append(others, calls...)
		}
	}

	answered := t.latestAnswered()
	for _, c := range others {
		if c.large && c.began.After(answered) && time.Since(c.began) >= sharedQueueAfter {
			NeedsOf(c.ctx).NoteProgress(rate)
		}
	}
}

// pending returns the calls in progress, and when the latest call that has a response began.
func (l *link) pending() (calls []*call, answered time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Collect(maps.Values(l.calls)), l.answered
}
