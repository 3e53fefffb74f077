package main

import (
	"context"
	"net/http"
	"os"
	"strings"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/service"
)

// runShop is the program that every machine runs. With a DNS name for -join, it would need no Discover.
func runShop(registry string) {
	service.Main(stele.Config{
		Cluster: "shop",
		Discover: func(context.Context) ([]string, error) {
			addrs, err := os.ReadFile(registry)
			return strings.Fields(string(addrs)), err
		},
	}, setup)
}

func setup(ctx context.Context, s *service.Service) error {
	if _, err := s.Node.EnsureTopic(ctx, "orders", stele.TopicConfig{Partitions: 6}); err != nil {
		return err
	}
	producer, err := s.Producer()
	if err != nil {
		return err
	}

	s.Mux.HandleFunc("POST /orders/{id}", func(w http.ResponseWriter, r *http.Request) {
		id := []byte(r.PathValue("id"))
		if _, err := producer.Produce(r.Context(), "orders", stele.Record{Key: id, Value: id}); err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
		}
	})
	return nil
}
