package daemon

import (
	"context"
	"crypto/sha256"
	"crypto/subtle"
	"errors"
	"flag"
	"fmt"
	"net"
	"sync"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/cmdline"
	"github.com/stelelog/stele/topic/kafka"
)

// kafkaFlags configures a node's optional Kafka listener.
type kafkaFlags struct{ addr, advertise string }

func (k *kafkaFlags) define(f *flag.FlagSet) {
	f.StringVar(&k.addr, "kafka", "", "`address` to serve Kafka clients on, with the API's certificate and its token as SASL/PLAIN password")
	f.StringVar(&k.advertise, "kafka-advertise", "", "`address` at which Kafka clients reach this node (default -kafka, with the node's host for a wildcard)")
}

func (k *kafkaFlags) check() error {
	if k.addr == "" && k.advertise != "" {
		return cmdline.Usagef("-kafka-advertise needs -kafka")
	}
	return nil
}

// serve serves l, unless it is nil, until stop is called or the node closes. It sends
// an error of the listener or its flags to failed; Watch reports those of the node.
func (k *kafkaFlags) serve(node *stele.Node, l net.Listener, token func() string, failed chan<- error) (stop func()) {
	if l == nil {
		return func() {}
	}
	cfg := kafka.Config{Advertise: k.advertise, AutoCreateTopics: true}
	if token() != "" {
		cfg.Authenticate = func(_ context.Context, _, password string) error {
			got, want := sha256.Sum256([]byte(password)), sha256.Sum256([]byte(token()))
			if subtle.ConstantTimeCompare(got[:], want[:]) != 1 {
				return errors.New("wrong token")
			}
			return nil
		}
	}
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() {
		if err := kafka.Serve(ctx, node, l, cfg); errors.As(err, new(*stele.InvalidError)) || errors.As(err, new(*net.OpError)) {
			failed <- fmt.Errorf("-kafka: %w", err)
		}
	})
	return func() { cancel(); running.Wait(); _ = l.Close() }
}
