package grpctransport_test

import (
	"context"
	"log"
	"log/slog"
	"net"
	"os"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/keepalive"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/transport/grpctransport"
)

func Example() {
	var creds credentials.TransportCredentials // the host's, for mutual TLS
	cfg := stele.Config{
		Dir: "data", Name: "a", Secret: []byte(os.Getenv("STELE_SECRET")),
		InitialMembers: []stele.Peer{{Name: "a", Addr: "a:9000"}, {Name: "b", Addr: "b:9000"}, {Name: "c", Addr: "c:9000"}},
	}
	port, err := net.Listen("tcp", ":9000")
	if err != nil {
		log.Fatal(err)
	}
	if err := run(context.Background(), cfg, port, creds); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context, cfg stele.Config, port net.Listener, creds credentials.TransportCredentials) error {
	// Keepalives drop frozen clients, which would otherwise block GracefulStop.
	alive := keepalive.ServerParameters{Time: 10 * time.Second, Timeout: 10 * time.Second}
	alive.MaxConnectionAgeGrace = time.Minute // keepalives end at MaxConnectionAge, if you set that
	server := grpc.NewServer(grpc.Creds(creds), grpc.KeepaliveParams(alive))
	service, err := grpctransport.Register(server) // with your other services, before Serve
	if err != nil {
		return err
	}
	go server.Serve(port)
	defer server.GracefulStop()

	if cfg.Listener, err = service.Listen("a:9000"); err != nil { // this node's address
		return err
	}
	defer cfg.Listener.Close() // in case Open fails
	cfg.Dialer = grpctransport.Dialer(grpc.WithTransportCredentials(creds))
	node, err := stele.Open(ctx, cfg)
	if err != nil {
		return err
	}
	defer func() {
		grace, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		if err := node.Shutdown(grace); err != nil {
			slog.Error("shutdown", "error", err)
		}
	}()

	<-ctx.Done()
	return nil
}
