package server

import "github.com/stelelog/stele"

// Peer is an initial member, with the address of its HTTP API if known.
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
