package server

import "github.com/stelelog/stele"

// Peer is an initial member, and where its HTTP API is, if that is known.
type Peer struct {
	stele.Peer
	HTTP string
}

// Config configures a Server.
type Config struct {
	Cluster string // the cluster's name
	HTTP    string // the API's address
	Peers   []Peer
	Access  Access
}
