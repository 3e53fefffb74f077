package main

import (
	"context"
	"log/slog"
	"net/http"
	"os"
	"strings"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/service"
)

// keep is how long the shop remembers an order.
const keep = 30 * 24 * time.Hour

// runShop is the program that every machine runs. With a DNS name for -join, it would need no Discover.
func runShop(registry string) {
	service.Main(stele.Config{
		Cluster:    "shop",
		LogHandler: slog.NewTextHandler(os.Stderr, nil),
		Discover: func(context.Context) ([]string, error) {
			addrs, err := os.ReadFile(registry)
			return strings.Fields(string(addrs)), err
		},
	}, setup)
}

func setup(ctx context.Context, s *service.Service) error {
	_, err := s.Node.EnsureTopic(ctx, "orders", stele.TopicConfig{
		Partitions: 12,
		Retention:  stele.Retention{Age: keep},
	})
	if err != nil {
		return err
	}
	statuses, err := kv.Open(ctx, s.Node, "statuses", kv.Config{})
	if err != nil {
		return err
	}
	producer, err := s.Producer()
	if err != nil {
		return err
	}

	s.Mux.HandleFunc("POST /orders/{id}", func(w http.ResponseWriter, r *http.Request) {
		ctx, cancel := context.WithTimeout(r.Context(), 15*time.Second)
		defer cancel()

		id := r.PathValue("id")
		_, err := producer.Produce(ctx, "orders", stele.Record{Key: []byte(id), Value: []byte(id)})
		if err == nil {
			_, err = statuses.Commit(ctx, kv.Put(id, []byte("placed "+id)).WithTTL(keep))
		}
		if err != nil {
			http.Error(w, "the order may or may not be placed: "+err.Error(), http.StatusServiceUnavailable)
		}
	})
	return nil
}
