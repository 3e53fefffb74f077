package transport

import "sync/atomic"

// Stats holds a transport's counters since Start.
type Stats struct {
	// Classes is indexed by Class.
	Classes [NumClasses]ClassStats
	// Calls and Streams count those started by this side. CallsServed and StreamsServed count
	// those that it handled.
	Calls, CallsServed, Streams, StreamsServed uint64
	// Dials counts connection attempts, and DialFailures those that did not complete a
	// handshake. Reconnects counts handshakes that replaced a lost connection.
	Dials, DialFailures, Reconnects uint64
	// Accepted counts successful inbound handshakes. Refused counts the peers that this side
	// rejected, as for invalid data, a wrong credential or another cluster.
	Accepted, Refused uint64
	// Unfinished counts the inbound handshakes that ended without a verdict on the peer: through a
	// timeout, overload or a lost connection.
	Unfinished uint64
	// Corrupt counts received frames that failed their checksum.
	Corrupt uint64
	// Limited counts the connections, requests and responses that met a bound of UserLimits, and the
	// requests that were rejected because those of all clients together had filled their memory.
	Limited uint64
}

// ClassStats counts frames of one class and their payload bytes.
type ClassStats struct {
	FramesSent, BytesSent         uint64
	FramesReceived, BytesReceived uint64
	// FramesDropped and BytesDropped count frames that were not sent because of a full queue,
	// the size limit, an unreachable peer, a lost connection or Close.
	FramesDropped, BytesDropped uint64
}

// counters is the atomic form of Stats.
type counters struct {
	classes                                    [NumClasses]classCounters
	calls, callsServed, streams, streamsServed atomic.Uint64
	dials, dialFailures, reconnects            atomic.Uint64
	accepted, refused, unfinished              atomic.Uint64
	corrupt, limited                           atomic.Uint64
}

type classCounters struct{ sent, received, dropped pair }

// pair counts frames and their bytes.
type pair struct{ frames, bytes atomic.Uint64 }

func (p *pair) add(frames, bytes int) {
	p.frames.Add(uint64(frames))
	p.bytes.Add(uint64(bytes))
}

func (c *counters) snapshot() Stats {
	s := Stats{
		Calls:         c.calls.Load(),
		CallsServed:   c.callsServed.Load(),
		Streams:       c.streams.Load(),
		StreamsServed: c.streamsServed.Load(),
		Dials:         c.dials.Load(),
		DialFailures:  c.dialFailures.Load(),
		Reconnects:    c.reconnects.Load(),
		Accepted:      c.accepted.Load(),
		Refused:       c.refused.Load(),
		Unfinished:    c.unfinished.Load(),
		Corrupt:       c.corrupt.Load(),
		Limited:       c.limited.Load(),
	}
	for i := range c.classes {
		k := &c.classes[i]
		s.Classes[i] = ClassStats{
			FramesSent:     k.sent.frames.Load(),
			BytesSent:      k.sent.bytes.Load(),
			FramesReceived: k.received.frames.Load(),
			BytesReceived:  k.received.bytes.Load(),
			FramesDropped:  k.dropped.frames.Load(),
			BytesDropped:   k.dropped.bytes.Load(),
		}
	}
	return s
}
