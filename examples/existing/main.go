// Existing adds Stele to a service that keeps its own main function, flags, logger and HTTP server.
// docs/service.md describes it.
//
//	go run ./examples/existing -name Teas
//	curl --retry 5 -d email=ann@example.com 127.0.0.1:8080/signups
//
// If STELE_TOKEN is set, the admin API and the console are at /admin/. With -stele-peer, give all
// nodes the same STELE_SECRET.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/admin"
	"github.com/stelelog/stele/topic/service"
)

// stopTime bounds each step of a stop. It exceeds the 10 s that running jobs get by default.
const stopTime = 15 * time.Second

// options is the program's configuration. Stele defines no flags here, and reads no variables.
type options struct {
	name  string
	addr  string
	token string
	node  stele.Config
}

func main() {
	o := options{token: os.Getenv("STELE_TOKEN"), node: stele.Config{Cluster: "signups", DeleteGrace: 72 * time.Hour}}
	flag.StringVar(&o.name, "name", "the shop", "`name` of the shop")
	flag.StringVar(&o.addr, "addr", "127.0.0.1:8080", "`address` of the HTTP server")
	flag.StringVar(&o.node.Dir, "stele-dir", "signups-data", "data `directory` of this node")
	flag.StringVar(&o.node.Name, "stele-node", "", "`name` of this node, one of -stele-peer")
	flag.Func("stele-peer", "an initial member, as `name=host:port`; repeat for each, or omit for a single node", o.addPeer)
	flag.Parse()
	if secret := os.Getenv("STELE_SECRET"); secret != "" && len(o.node.InitialMembers) > 0 {
		o.node.Secret = []byte(secret)
	}

	logger := slog.New(slog.NewTextHandler(os.Stderr, nil))
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx, o, logger)
	stop()
	if err != nil {
		logger.Error("the service failed", "error", err)
		os.Exit(1)
	}
}

func (o *options) addPeer(s string) error {
	name, addr, ok := strings.Cut(s, "=")
	if !ok {
		return errors.New("want name=host:port")
	}
	o.node.InitialMembers = append(o.node.InitialMembers, stele.Peer{Name: name, Addr: addr})
	return nil
}

// run serves until ctx ends or something fails. The deferred steps stop the admin API, the HTTP
// server, the workers and the node, in that order.
func run(ctx context.Context, o options, logger *slog.Logger) (err error) {
	stopStep := func(step func(context.Context) error) {
		ctx, cancel := context.WithTimeout(context.Background(), stopTime)
		defer cancel()
		err = errors.Join(err, step(ctx))
	}
	lifetime, fail := context.WithCancelCause(ctx)
	defer fail(nil)

	o.node.LogHandler = logger.Handler()
	o.node.Events.NodeFailed = fail
	node, err := stele.Open(ctx, o.node) // does not wait for the other nodes
	if err != nil {
		return err
	}
	defer stopStep(node.Shutdown)

	var workers *service.Service
	defer func() {
		if workers != nil {
			stopStep(workers.Stop)
		}
	}()

	a := &app{name: o.name, sendMail: logMail(logger)}
	mux := a.routes()
	server := &http.Server{Handler: mux, ReadHeaderTimeout: 10 * time.Second}
	defer stopStep(server.Shutdown)

	if o.token != "" {
		api, err := admin.New(node, admin.Config{Token: o.token})
		if err != nil {
			return fmt.Errorf("STELE_TOKEN: %w", err)
		}
		defer stopStep(api.Close)
		mux.Handle("/admin/", http.StripPrefix("/admin", api))
	}

	listener, err := net.Listen("tcp", o.addr)
	if err != nil {
		return err
	}
	logger.Info("serving", "addr", listener.Addr().String())
	go func() {
		fail(server.Serve(listener))
	}()

	workers, err = service.Start(lifetime, node, service.Config{Wait: true}, a.setup)
	if err != nil && lifetime.Err() == nil {
		return err
	}

	<-lifetime.Done()
	if ctx.Err() != nil {
		return nil // asked to stop
	}
	return context.Cause(lifetime)
}

// logMail stands in for the service's mail client.
func logMail(logger *slog.Logger) func(ctx context.Context, to, text string) error {
	return func(ctx context.Context, to, text string) error {
		logger.InfoContext(ctx, "mail", "to", to, "text", text)
		return nil
	}
}
