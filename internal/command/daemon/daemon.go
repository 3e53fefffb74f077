// Package daemon runs a node as the main job of a process: it defines the node's flags, serves its
// probes, metrics, admin API and Kafka listener, and stops them in order.
//
// A program calls Flags.Define, Start, Daemon.Prepare, Daemon.Watch and Daemon.Stop, and exits with
// cmdline.ExitCode of the result.
package daemon

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/command/cmdline"
	"github.com/stelelog/stele/internal/text/quote"
	"github.com/stelelog/stele/topic/admin"
	"github.com/stelelog/stele/topic/archive"
)

// A Daemon is a running node with its listeners.
type Daemon struct {
	Node    *stele.Node
	Log     *zap.Logger
	Metrics prometheus.Registerer
	HTTP    net.Addr // where the API listens

	flags     *Flags
	admin     *admin.Handler
	server    *http.Server
	drained   func() bool
	unready   atomic.Pointer[Unready]
	failed    chan error    // receives the errors of the listeners
	heldKafka *heldListener // nil unless Kafka clients wait for Prepare
	stopKafka func()
	stopFiles func() // ends the watches of the rules and the keyring
	token     atomic.Pointer[string]
	archiver  atomic.Pointer[archive.Archiver]

	handOverDue atomic.Bool // a disposable node was asked to stop
}

// Start opens the node and starts to serve. It does not wait for the node to be ready. Unless
// n.Config has a logger, it logs to stderr. unready is as for SetUnready.
func Start(ctx context.Context, n *Flags, stderr io.Writer, unready *Unready) (_ *Daemon, err error) {
	web, err := listen("-http", n.HTTP, n.TLS)
	if err != nil {
		return nil, err
	}
	var kafka net.Listener
	defer func() {
		for _, l := range []net.Listener{web, kafka} {
			if err != nil && l != nil {
				err = errors.Join(err, l.Close())
			}
		}
	}()
	if n.kafka.addr != "" {
		if kafka, err = listen("-kafka", n.kafka.addr, n.TLS); err != nil {
			return nil, err
		}
	}

	config, log := n.nodeConfig(stderr)
	if n.rules != nil {
		n.rules.log = log
	}

	node, err := stele.Open(ctx, config)
	if errors.As(err, new(*stele.RecoveringError)) {
		return nil, cmdline.Exit(cmdline.ExitApply, err.Error())
	} else if err != nil {
		return nil, err
	}

	d := &Daemon{
		Node:    node,
		Log:     log,
		Metrics: config.Metrics,
		HTTP:    web.Addr(),
		flags:   n,
		drained: node.Internals().Drained,
		failed:  make(chan error, 2),
	}
	d.SetUnready(unready)
	held := d.holdIfEmpty()

	d.token.Store(&n.Admin.Token)
	handler, err := d.handler()
	if err != nil {
		node.Abort()
		return nil, err
	}

	d.server = &http.Server{
		Handler:           handler,
		ReadHeaderTimeout: 5 * time.Second,
		IdleTimeout:       2 * time.Minute,
		MaxHeaderBytes:    64 << 10,
	}
	d.Log.Info("serving", zap.String("node", node.Name()), zap.String("peers_reach_it_at", node.Addr()),
		zap.Stringer("http", d.HTTP), zap.String("dir", config.Dir))
	go func() { d.failed <- fmt.Errorf("the HTTP server ended: %w", d.server.Serve(web)) }()

	if kafka != nil && (n.Archive.Restore.auto || held) { // Kafka clients dial brokers directly, whatever /ready says
		d.heldKafka = holdListener(kafka)
		kafka = d.heldKafka
	}
	d.stopKafka = n.kafka.serve(node, kafka, d.currentToken, d.failed)

	d.followCredentials(node.Internals().Credentials)

	watching, stop := context.WithCancel(context.WithoutCancel(ctx))
	d.stopFiles = stop
	if n.rules != nil {
		go n.rules.watch(watching, node.Internals().Problems)
	}
	if n.kafka.users != nil {
		go watchKeyring(watching, n.kafka.users.file, node.Internals().Problems)
	}
	return d, nil
}

// nodeConfig returns n.Config with defaults for its logger and metrics, and the logger for the daemon's own messages.
func (n *Flags) nodeConfig(stderr io.Writer) (stele.Config, *zap.Logger) {
	config := n.Config
	if config.Logger == nil && config.LogHandler == nil {
		config.Logger = newLogger(zapcore.AddSync(quote.Writer(stderr)), n.Level)
	}
	log := config.Logger
	if log == nil {
		log = zap.New(stele.NewSlogCore(config.LogHandler))
	}

	if config.Metrics == nil {
		registry := prometheus.NewRegistry()
		registry.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
		config.Metrics = registry
	}
	return config, log
}

func listen(flag, addr string, secure *tls.Config) (net.Listener, error) {
	l, err := net.Listen("tcp", addr)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", flag, err)
	}
	if secure != nil {
		l = tls.NewListener(l, secure)
	}
	return l, nil
}

func newLogger(w zapcore.WriteSyncer, level zapcore.Level) *zap.Logger {
	enc := zap.NewDevelopmentEncoderConfig()
	enc.EncodeTime = zapcore.TimeEncoderOfLayout("2006-01-02T15:04:05.000Z07:00") // also of fields, such as a certificate's expiry
	enc.EncodeLevel = zapcore.CapitalLevelEncoder
	enc.ConsoleSeparator = "  "
	return zap.New(zapcore.NewCore(zapcore.NewConsoleEncoder(enc), zapcore.Lock(w), level))
}

// probesOnly reports whether nobody may use the API.
func (n *Flags) probesOnly() bool {
	return n.Admin.Token == "" && n.Admin.Authenticate == nil && !n.Admin.Insecure
}

// handler sets d.admin, and returns the handler of the HTTP server.
func (d *Daemon) handler() (_ http.Handler, err error) {
	config := d.flags.Admin
	probesOnly := d.flags.probesOnly()
	config.Insecure = config.Insecure || probesOnly
	config.Hosts = append(slices.Clip(config.Hosts), d.flags.HTTP)
	config.Metrics, _ = d.Metrics.(prometheus.Gatherer)
	if !d.flags.Audit {
		config.Logger = zap.NewNop()
	}
	d.admin, err = admin.New(d.Node, config)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		d.CloseIfLeaving(w)
		switch why := d.unready.Load(); {
		case r.URL.Path == "/ready" && why != nil && d.Node.Readiness().Ready():
			why.write(w)
		case r.URL.Path == "/in-sync" && why != nil && !why.awaitsUpgrade:
			d.failInSync(w, r, why)
		case probesOnly && !slices.Contains([]string{"/ready", "/in-sync", "/metrics"}, r.URL.Path):
			w.Header().Set("Content-Type", "application/json")
			w.WriteHeader(http.StatusForbidden)
			_, _ = io.WriteString(w, `{"error":"this node serves only probes and metrics: `+
				`start it with -api-token-file or -insecure","outcome":"refused","code":"forbidden"}`+"\n")
		default:
			d.admin.ServeHTTP(w, r)
		}
	}), err
}

// Stop hands over a disposable node, if WaitToStop was called, and closes the daemon. An unfinished
// hand-over is an error.
func (d *Daemon) Stop(signals <-chan os.Signal) error {
	unfinished := d.handOver(signals)
	return errors.Join(unfinished, d.close(signals))
}

// close completes the API's requests and ends its streams. It then closes the node, which transfers
// its leaderships, while new requests are still told to use another node. Only then does it close
// connections. It aborts after the stop timeout, or on a signal.
func (d *Daemon) close(signals <-chan os.Signal) error {
	defer d.stopKafka()
	if d.stopFiles != nil { // only Start watches files
		defer d.stopFiles()
	}

	interrupted, interrupt := context.WithCancel(context.Background())
	var watching sync.WaitGroup
	defer watching.Wait()
	defer interrupt()
	watching.Go(func() {
		select {
		case <-signals:
			d.Log.Warn("aborting")
			interrupt()
			d.Node.Abort()
		case <-interrupted.Done():
		}
	})

	timeout := d.flags.StopTimeout
	deadline := time.Now().Add(timeout)
	requests, enough := context.WithTimeout(interrupted, timeout/2) // a client that does not read, or waits for a quorum, gets half
	if err := d.admin.Close(requests); err != nil {
		d.Log.Warn("some requests were not completed", zap.Error(err))
	}
	enough()

	// The program may have producers of its own. Their records belong in the archive's last point.
	topics := d.Node.Internals().Topics // nil if the node has not joined
	if topics != nil {
		records, enough := context.WithTimeout(interrupted, timeout/10)
		topics.Internals().FinishProducers(records)
		enough()
	}

	// If all members stop, the last point waits for the slowest. That must not use up the time for Close.
	left := time.Until(deadline)
	d.stopArchive(interrupted, timeout/5)

	ctx, cancel := context.WithTimeout(interrupted, left)
	defer cancel()
	spare := context.AfterFunc(ctx, d.Node.Abort)
	err := errors.Join(d.Node.Close(ctx), d.server.Shutdown(ctx))
	late := ctx.Err()
	if !spare() {
		d.Node.Abort() // waits until the node has stopped
	}
	_ = d.server.Close()

	if topics != nil {
		if lost := topics.Internals().Undelivered(); lost != nil {
			d.Log.Error("stopped with records still in a producer", zap.Error(lost))
		}
	}
	if in := d.Node.Internals().Ingress; in != nil && d.flags.Archive.Store != nil && in.Stats().BacklogBytes > 0 {
		d.Log.Warn("stopped with accepted records that the archive may lack until this node runs again")
	}

	switch {
	case errors.Is(late, context.DeadlineExceeded):
		return fmt.Errorf("aborted: the stop took longer than %v", timeout)
	case late != nil:
		return errors.New("aborted by a second signal")
	case err != nil:
		return fmt.Errorf("stop: %w", err)
	}

	d.Log.Info("stopped")
	return nil
}
