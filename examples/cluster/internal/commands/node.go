package commands

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/examples/cluster/internal/server"
)

const nodeAbout = `
Node runs one node until SIGTERM or Ctrl-C; a second signal aborts it. All nodes get
the same -peers, and the cluster is bootstrapped once all of them are running.

With -join instead of -peers, a node with an empty directory joins a running
cluster. After a restart it is the same member.

With neither, it is one of three nodes on this machine: run it three times, with
-name a, b and c.

Exit status:

  0  clean stop
  1  the node failed or was aborted; the last line says why
  2  invalid command line
  3  the node was removed; it can rejoin only with an empty directory
  4  a forced recovery excluded it; it can rejoin only with an empty directory
  6  a recovery plan must be applied to its directory; see recover, and do not empty
     that directory, because it may hold the only copy of some data
`

// nodeFlags is the command line of a node.
type nodeFlags struct {
	config stele.Config
	peers  []server.Peer
	http   string
	kafka  kafkaFlags
	access server.Access
	level  zapcore.Level
	stop   time.Duration
}

func parseNode(args []string, io console) (*nodeFlags, error) {
	f := newFlags("node", nodeAbout, io)
	var n nodeFlags
	f.StringVar(&n.config.Name, "name", "", "`name` of this node: one of -peers, or with -join its own")
	f.StringVar(&n.config.Cluster, "cluster", "example", "`name` of the cluster: nodes of another one are refused")
	f.StringVar(&n.config.Dir, "dir", "", "data `directory` of this node (default cluster-data/NAME)")
	f.StringVar(&n.config.Listen, "listen", "", "`address` to listen on for the other nodes (default that in -peers, or -advertise)")
	f.StringVar(&n.http, "http", "", "`address` of the HTTP API (default the one after @ in -peers; required with -join)")
	f.StringVar(&n.config.Advertise, "advertise", "", "`address` at which the others reach this node (default the one in -peers; required with -join)")
	join := f.String("join", "", "`addresses` of nodes of a running cluster, not of their HTTP APIs, to become a member there: addr,...")
	f.BoolVar(&n.config.Observer, "observer", false, "hold partitions, and never vote on the metadata: for a node that joins")
	peers := f.String("peers", defaultPeers, "all initial `members`, this one too, equal on all: name=addr[@http-addr],...\n")
	level := f.String("log", "info", "`level` of the log: debug, info, warn or error")
	f.DurationVar(&n.config.DeleteGrace, "delete-grace", 0, "default grace period in which a topic deleted through this node can be undeleted; 0: none")
	f.StringVar(&n.config.Zone, "zone", "", "`name` of this node's rack or availability zone; replicas are spread over zones")
	f.DurationVar(&n.config.RebuildAfter, "rebuild-after", 15*time.Minute, "how long a node is dead before its replicas are rebuilt elsewhere; negative disables it")
	f.DurationVar(&n.stop, "stop-timeout", 10*time.Second, "how long a clean stop may take before it becomes an abort")
	validateFlag(f, &n.config)
	n.kafka.define(f)
	secure := nodeSecurityFlags(f)
	if err := f.parse(args, false); err != nil {
		return nil, err
	}
	if n.config.Name == "" {
		return nil, &usageError{"-name is missing: one of the names in -peers, or with -join a new one"}
	}
	var err error
	if n.level, err = zapcore.ParseLevel(*level); err != nil {
		return nil, &usageError{fmt.Sprintf("-log %q: want debug, info, warn or error", *level)}
	}
	if n.access, err = secure(&n.config); err != nil {
		return nil, err
	}
	if err := n.kafka.check(); err != nil {
		return nil, err
	}
	if n.config.Join = splitAddrs(*join); len(n.config.Join) > 0 {
		if f.given("peers") {
			return nil, &usageError{"-join and -peers: use one or the other"}
		}
		return &n, n.completeJoin()
	}
	if n.peers, err = parsePeers(*peers); err != nil {
		return nil, err
	}
	if !slices.ContainsFunc(n.peers, func(p server.Peer) bool { return p.Name == n.config.Name }) {
		return nil, &usageError{fmt.Sprintf("-name %s is not one of -peers (%s)", n.config.Name, namesOf(n.peers))}
	}
	return &n, n.complete()
}

// completeJoin checks the command line of a node that joins.
func (n *nodeFlags) completeJoin() error {
	switch {
	case n.config.Advertise == "":
		return &usageError{"-advertise is missing: the address at which the others reach this node"}
	case n.http == "":
		return &usageError{"-http is missing: the address of this node's HTTP API"}
	}
	n.peers = []server.Peer{{Peer: stele.Peer{Name: n.config.Name, Addr: n.config.Advertise}, HTTP: n.http}}
	return n.completeAny()
}

// complete fills in what follows from -peers.
func (n *nodeFlags) complete() error {
	advertise := n.config.Advertise
	for _, p := range n.peers {
		n.config.InitialMembers = append(n.config.InitialMembers, p.Peer)
		if p.Name != n.config.Name {
			continue
		}
		if n.http == "" {
			n.http = p.HTTP
		}
		if advertise != "" && advertise != p.Addr {
			return &usageError{fmt.Sprintf("-advertise %s: -peers has %s for %s, and the others dial that", advertise, p.Addr, p.Name)}
		}
	}
	if n.http == "" {
		return &usageError{"-http is missing: the address of this node's HTTP API, or name=addr@http-addr in -peers"}
	}
	return n.completeAny()
}

// completeAny checks the flags that all nodes have.
func (n *nodeFlags) completeAny() error {
	addr, scheme, err := httpAddr(n.http)
	if err != nil {
		return err
	}
	if n.http = addr; scheme != "" && (scheme == "https") != (n.access.TLS != nil) {
		return &usageError{"-http: the API is https:// with -http-cert and -http-key, and http:// without"}
	}
	for i := range n.peers {
		if addr, _, err := httpAddr(n.peers[i].HTTP); err == nil {
			n.peers[i].HTTP = addr
		}
	}
	if n.config.Dir == "" {
		n.config.Dir = filepath.Join("cluster-data", n.config.Name)
	}
	if n.stop <= 0 {
		return &usageError{fmt.Sprintf("-stop-timeout %v: want more than 0", n.stop)}
	}
	return nil
}

func newLogger(w zapcore.WriteSyncer, level zapcore.Level) *zap.Logger {
	enc := zap.NewDevelopmentEncoderConfig()
	enc.EncodeTime = zapcore.TimeEncoderOfLayout("2006-01-02T15:04:05.000Z07:00") // also of fields, such as a certificate's expiry
	enc.EncodeLevel = zapcore.CapitalLevelEncoder
	enc.ConsoleSeparator = "  "
	return zap.New(zapcore.NewCore(zapcore.NewConsoleEncoder(enc), zapcore.Lock(w), level))
}

// runJoin is runNode with -join required.
func runJoin(ctx context.Context, args []string, io console) error {
	asks := func(a string) bool {
		flag, _, _ := strings.Cut(strings.TrimPrefix(strings.TrimPrefix(a, "-"), "-"), "=")
		return strings.HasPrefix(a, "-") && (flag == "join" || flag == "h" || flag == "help")
	}
	if !slices.ContainsFunc(args, asks) {
		return &usageError{"-join is missing: addresses of nodes of the running cluster"}
	}
	return runNode(ctx, args, io)
}

// runNode runs a node until it is stopped.
func runNode(ctx context.Context, args []string, io console) error {
	n, err := parseNode(args, io)
	if err != nil {
		return err
	}
	signals := make(chan os.Signal, 2)
	signal.Notify(signals, os.Interrupt, syscall.SIGTERM)
	defer signal.Stop(signals)

	log := newLogger(zapcore.AddSync(io.err), n.level)
	listener, err := net.Listen("tcp", n.http)
	if err != nil {
		return fmt.Errorf("-http: %w", err)
	}
	if n.access.TLS != nil {
		listener = tls.NewListener(listener, n.access.TLS)
	}
	kafkaListener, err := n.kafka.listen(n.access)
	if err != nil {
		return errors.Join(err, listener.Close())
	}
	if kafkaListener != nil {
		defer kafkaListener.Close()
	}
	registry := prometheus.NewRegistry()
	registry.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	n.config.Logger, n.config.Metrics = log, registry
	node, err := stele.Open(ctx, n.config)
	var unfinished *stele.RecoveringError
	if errors.As(err, &unfinished) {
		return errors.Join(&codeError{exitApply, err.Error()}, listener.Close())
	}
	if err != nil {
		return errors.Join(err, listener.Close())
	}
	s := server.New(node, &server.Config{Cluster: n.config.Cluster, HTTP: n.http, Peers: n.peers, Access: n.access}, registry)
	log.Info("serving", zap.String("node", node.Name()), zap.String("peers_reach_it_at", node.Addr()),
		zap.String("http", listener.Addr().String()), zap.String("dir", n.config.Dir))
	served := make(chan error, 2)
	go func() { served <- fmt.Errorf("the HTTP server ended: %w", s.Serve(listener)) }()
	defer n.kafka.serve(node, kafkaListener, n.access, served)()

	err = watch(node, n.config.Dir, log, signals, served)
	return errors.Join(err, s.Stop(n.stop, signals, log))
}

// codeError is an error with its own exit code.
type codeError struct {
	code int
	text string
}

func (e *codeError) Error() string { return e.text }

// unledAfter is how long a member may be without a metadata leader before it logs a warning.
const unledAfter = 15 * time.Second

// silence measures how long a member has been without a metadata leader.
type silence struct {
	since time.Time // zero if it has one, or is not a member yet
	said  bool
}

// long reports whether to log the warning now, which is once per outage.
func (s *silence) long(code stele.ReadinessCode, now time.Time) bool {
	switch {
	case code != stele.NoLeader:
		*s = silence{}
	case s.since.IsZero():
		s.since = now
	case !s.said && now.Sub(s.since) >= unledAfter:
		s.said = true
		return true
	}
	return false
}

// watch waits until the node must stop. It returns nil for a signal, and an error if the node
// can no longer serve.
func watch(node *stele.Node, dir string, log *zap.Logger, signals <-chan os.Signal, served <-chan error) error {
	tick := time.NewTicker(200 * time.Millisecond)
	defer tick.Stop()
	var last stele.Readiness
	var unled silence
	for {
		r := node.Readiness()
		if unled.long(r.Code, time.Now()) {
			log.Warn("no leader of the metadata for "+unledAfter.String()+": a majority of the voters is not up, or does not reach this node. Do not empty its directory: it may hold the only copy of some data. "+unledHint, zap.String("dir", dir))
		}
		if r != last {
			last = r
			log.Info(r.String())
			switch r.Code {
			case stele.Failed:
				return fmt.Errorf("the node cannot continue: %v", r)
			case stele.Removed:
				return &codeError{exitGone, r.Reason} // the normal end of a decommission
			case stele.Fenced:
				return &codeError{exitFenced, r.Reason}
			case stele.NotRecovered:
				return &codeError{exitApply, r.Reason}
			}
		}
		select {
		case s := <-signals:
			log.Info("stopping", zap.Stringer("signal", s))
			return nil
		case err := <-served:
			return err
		case <-tick.C:
		}
	}
}
