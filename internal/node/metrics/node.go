package metrics

import (
	"time"

	"github.com/stelelog/stele/internal/node/peers"
	"github.com/stelelog/stele/transport"
)

// NodeStats is the state that a node has even before it joins a cluster.
type NodeStats struct {
	Ready, Fenced, DiskFull, DiskStalled  bool
	ClocksDisagree                        bool
	DiskFree, DiskBallast                 int64
	JoinAttempts, FencedPeers, RivalPeers uint64
	Events                                map[string]uint64 // calls by event name
	EventsSuperseded, EventsPanicked      uint64
	EventRunning                          time.Duration
}

// Node covers readiness, disk space, fencing and events.
var Node = Table[NodeStats]{
	Flag("ready", "1 if the node can serve.", func(s NodeStats) bool { return s.Ready }),
	Gauge("disk_free_bytes", "Free bytes available to the node.", func(s NodeStats) int64 { return s.DiskFree }),
	Gauge("disk_ballast_bytes", "Bytes preallocated for the disk reserve.", func(s NodeStats) int64 { return s.DiskBallast }),
	Flag("disk_full", "1 if writes are rejected because less than the reserve is left.", func(s NodeStats) bool { return s.DiskFull }),
	Flag("disk_stalled", "1 if the disk is stalled; the node then gives up leadership.", func(s NodeStats) bool { return s.DiskStalled }),
	Flag("clocks_disagree", "1 if the node's clock is over a minute off the cluster's, or no majority of the clocks agrees.",
		func(s NodeStats) bool { return s.ClocksDisagree }),
	Flag("fenced", "1 if the cluster is in a different recovery epoch than the node.", func(s NodeStats) bool { return s.Fenced }),
	Counter("rival_peers_total", "Contacts from nodes of a different recovery to the same epoch, once a minute per peer.",
		func(s NodeStats) uint64 { return s.RivalPeers }),
	Counter("fenced_peers_total", "Contacts from nodes of an older recovery epoch, once a minute per peer.",
		func(s NodeStats) uint64 { return s.FencedPeers }),
	Counter("join_attempts_total", "Requests sent to join or rediscover the cluster.", func(s NodeStats) uint64 { return s.JoinAttempts }),
	CounterVec("events_total", "Event callbacks called.", func(s NodeStats, emit Emit) { emitAll(emit, s.Events) }, "event"),
	Counter("events_superseded_total", "Leader changes coalesced and notices dropped before delivery.", func(s NodeStats) uint64 {
		return s.EventsSuperseded
	}),
	Counter("events_panicked_total", "Event callbacks that panicked.", func(s NodeStats) uint64 { return s.EventsPanicked }),
	Gauge("events_running_seconds", "Age of the running event callback, or 0.", func(s NodeStats) float64 { return s.EventRunning.Seconds() }),
}

// Transport covers traffic between nodes.
var Transport = Table[transport.Stats]{
	CounterVec("transport_frames_total", "Frames sent, received, dropped.", func(s transport.Stats, emit Emit) {
		for i, c := range s.Classes {
			emit(float64(c.FramesSent), transport.Class(i).String(), "sent")
			emit(float64(c.FramesReceived), transport.Class(i).String(), "received")
			emit(float64(c.FramesDropped), transport.Class(i).String(), "dropped")
		}
	}, "class", "way"),
	CounterVec("transport_bytes_total", "Bytes of frames sent, received, dropped.", func(s transport.Stats, emit Emit) {
		for i, c := range s.Classes {
			emit(float64(c.BytesSent), transport.Class(i).String(), "sent")
			emit(float64(c.BytesReceived), transport.Class(i).String(), "received")
			emit(float64(c.BytesDropped), transport.Class(i).String(), "dropped")
		}
	}, "class", "way"),
	Counter("transport_reconnects_total", "Connections re-established.", func(s transport.Stats) uint64 { return s.Reconnects }),
	Counter("transport_refused_total", "Handshakes that the node rejected.", func(s transport.Stats) uint64 { return s.Refused }),
	Counter("transport_unfinished_total", "Inbound handshakes that ended in a timeout, overload or a lost connection.",
		func(s transport.Stats) uint64 { return s.Unfinished }),
	Counter("transport_corrupt_total", "Frames with a bad checksum.", func(s transport.Stats) uint64 { return s.Corrupt }),
}

// Links covers the links to other members, and relaying around broken ones.
var Links = Table[*peers.Network]{
	GaugeVec("link_up", "1 if the member answers this node directly. It is 1 for the node itself.", func(n *peers.Network, emit Emit) {
		emit(1, n.Name())
		for _, l := range n.Links() {
			emit(float64(one(l.Up)), l.Peer)
		}
	}, "peer"),
	GaugeVec("link_relayed", "1 if the link to the member is broken and another relays.", func(n *peers.Network, emit Emit) {
		emit(0, n.Name())
		for _, l := range n.Links() {
			emit(float64(one(l.Via != "")), l.Peer)
		}
	}, "peer"),
	Gauge("clients", "Clients that have contacted the member in the last few seconds.", (*peers.Network).Clients),
	Gauge("clients_unrestricted", "Those of the clients that have a member's rights.", (*peers.Network).UnrestrictedClients),
	Counter("clients_limited_total", "Connections, requests and responses that met a limit of their user.", func(n *peers.Network) uint64 {
		return n.Transport.Stats().Limited
	}),
	CounterVec("access_denied_total", "Requests that a user may not make.", func(n *peers.Network, emit Emit) {
		for via, count := range n.Gate().Denied() {
			emit(float64(count), string(via))
		}
	}, "via"),
	Counter("relay_bytes_total", "Bytes passed on for other members.", func(n *peers.Network) uint64 { return n.Relayed().Bytes }),
	Counter("relay_refused_total", "Calls and streams that the node was too busy to pass on.", func(n *peers.Network) uint64 {
		return n.Relayed().Refused
	}),
}

// ClientStats is a client's view of its cluster.
type ClientStats struct {
	Ready bool
	Links []peers.Link
}

// Client covers a client's contact with the members. Its names differ from those of Node and
// Links, whose disappearance raises alerts.
var Client = Table[ClientStats]{
	Flag("client_ready", "1 if the client is in contact with the cluster.", func(s ClientStats) bool { return s.Ready }),
	GaugeVec("client_link_up", "1 if the member answers this client directly.", func(s ClientStats, emit Emit) {
		for _, l := range s.Links {
			emit(float64(one(l.Up)), l.Peer)
		}
	}, "peer"),
}

func emitAll[K ~string](emit Emit, counts map[K]uint64) {
	for label, n := range counts {
		emit(float64(n), string(label))
	}
}
