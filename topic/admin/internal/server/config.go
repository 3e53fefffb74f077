package server

import (
	"net/http"

	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/zap"
)

// Peer is admin.Peer.
type Peer struct{ Name, Addr, HTTP string }

// Config is a valid admin.Config.
type Config struct {
	Token        string
	Authenticate func(*http.Request) (User, error)
	Insecure     bool
	Hosts        []string
	Peers        []Peer
	Metrics      prometheus.Gatherer
	Logger       *zap.Logger
}
