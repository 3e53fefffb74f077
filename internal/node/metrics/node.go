package metrics

import (
	"time"

	"github.com/stelelog/stele/internal/node/peers"
	"github.com/stelelog/stele/transport"
)

// NodeStats is the state that a node has even before it joins a cluster.
type NodeStats struct {
	Ready, Fenced, DiskFull, DiskStalled  bool
	DiskFree, DiskBallast                 int64
	JoinAttempts, FencedPeers, RivalPeers uint64
	Events                                map[string]uint64 // calls by event name
	EventsSuperseded, EventsPanicked      uint64
	EventRunning                          time.Duration
}

// Node covers readiness, disk space, fencing and events.
var Node = Table[NodeStats]{
	Flag("ready", "1 if the node can serve.", func(s NodeStats) bool { return s.Ready }),
	Gauge("disk_free_bytes", "Bytes that the file system would give the node.", func(s NodeStats) int64 { return s.DiskFree }),
	Gauge("disk_ballast_bytes", "Bytes that the node holds in reserve.", func(s NodeStats) int64 { return s.DiskBallast }),
	Flag("disk_full", "1 if less than the reserve is left.", func(s NodeStats) bool { return s.DiskFull }),
	Flag("disk_stalled", "1 if the journal's disk does not answer.", func(s NodeStats) bool { return s.DiskStalled }),
	Flag("fenced", "1 if the cluster went on in another recovery epoch than the node.", func(s NodeStats) bool { return s.Fenced }),
	Counter("rival_peers_total", "Times that a node of another forced recovery to the same epoch spoke, each counted once a minute.", func(s NodeStats) uint64 { return s.RivalPeers }),
	Counter("fenced_peers_total", "Times that a node of an older recovery epoch spoke, each counted once a minute.", func(s NodeStats) uint64 { return s.FencedPeers }),
	Counter("join_attempts_total", "Questions of the node to peers, to be taken in or to find the others.", func(s NodeStats) uint64 { return s.JoinAttempts }),
	CounterVec("events_total", "Functions of Events that were called.", func(s NodeStats, emit Emit) { emitAll(emit, s.Events) }, "event"),
	Counter("events_superseded_total", "Leaders that were never told because a newer one came first, and what leaders told that nobody took in time.", func(s NodeStats) uint64 { return s.EventsSuperseded }),
	Counter("events_panicked_total", "Functions of Events that panicked.", func(s NodeStats) uint64 { return s.EventsPanicked }),
	Gauge("events_running_seconds", "For how long the function of Events that runs has run; 0 if none does.", func(s NodeStats) float64 { return s.EventRunning.Seconds() }),
}

// Transport covers traffic between nodes.
var Transport = Table[transport.Stats]{
	CounterVec("transport_frames_total", "Frames by class and way.", func(s transport.Stats, emit Emit) {
		for i, c := range s.Classes {
			emit(float64(c.FramesSent), transport.Class(i).String(), "sent")
			emit(float64(c.FramesReceived), transport.Class(i).String(), "received")
			emit(float64(c.FramesDropped), transport.Class(i).String(), "dropped")
		}
	}, "class", "way"),
	CounterVec("transport_bytes_total", "Bytes of frames by class and way.", func(s transport.Stats, emit Emit) {
		for i, c := range s.Classes {
			emit(float64(c.BytesSent), transport.Class(i).String(), "sent")
			emit(float64(c.BytesReceived), transport.Class(i).String(), "received")
			emit(float64(c.BytesDropped), transport.Class(i).String(), "dropped")
		}
	}, "class", "way"),
	Counter("transport_reconnects_total", "Connections made again after a loss.", func(s transport.Stats) uint64 { return s.Reconnects }),
	Counter("transport_refused_total", "Handshakes that the node turned away.", func(s transport.Stats) uint64 { return s.Refused }),
	Counter("transport_corrupt_total", "Frames that failed their checksum.", func(s transport.Stats) uint64 { return s.Corrupt }),
}

// Links covers the links to other members, and relaying around broken ones.
var Links = Table[*peers.Network]{
	GaugeVec("link_up", "1 if the peer answers this node directly.", func(n *peers.Network, emit Emit) {
		emit(1, n.Name())
		for _, l := range n.Links() {
			emit(float64(one(l.Up)), l.Peer)
		}
	}, "peer"),
	GaugeVec("link_relayed", "1 if the link to the peer is broken and another member relays.", func(n *peers.Network, emit Emit) {
		emit(0, n.Name())
		for _, l := range n.Links() {
			emit(float64(one(l.Via != "")), l.Peer)
		}
	}, "peer"),
	Counter("relay_bytes_total", "Bytes that the node passed on for other members.", func(n *peers.Network) uint64 { return n.Relayed().Bytes }),
	Counter("relay_refused_total", "Calls and streams that the node was too busy to pass on.", func(n *peers.Network) uint64 { return n.Relayed().Refused }),
}

func emitAll[K ~string](emit Emit, counts map[K]uint64) {
	for label, n := range counts {
		emit(float64(n), string(label))
	}
}
