// Orders is a replicated order service; docs/tutorial.md builds and operates it.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"net/url"
	"os"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/service"
	"github.com/stelelog/stele/topic/typed"
)

type Order struct{ ID, Email, Item string }

var orders = typed.JSON("orders", func(o Order) string { return o.ID })
var emails = typed.JSON[Order]("emails", nil)

func main() { service.Main(stele.Config{Cluster: "orders"}, setup) }

func setup(ctx context.Context, s *service.Service) error {
	for _, name := range []string{orders.Name, emails.Name, "failed-emails"} {
		if _, err := s.Node.EnsureTopic(ctx, name, stele.TopicConfig{Partitions: 4}); err != nil {
			return err
		}
	}
	_, queueErr := s.Node.EnsureQueue(ctx, emails.Name, "sender", stele.QueueConfig{DeadLetter: "failed-emails", MaxAttempts: 3})
	byID, storeErr := kv.Open(ctx, s.Node, "orders", kv.Config{})
	s.Work(emails.Name, "sender", 4, emails.Worker(func(_ context.Context, o Order) error { // a directory stands in for a mail server
		return os.WriteFile("mail/"+url.PathEscape(o.ID), []byte("To: "+o.Email+"\n\nThanks for ordering "+o.Item), 0o600)
	}))
	s.Consume(stele.ConsumerConfig{Group: "by-id", Topics: []string{orders.Name}}, func(ctx context.Context, r stele.ConsumerRecord) error {
		_, err := byID.Put(ctx, string(r.Key), r.Value)
		return err
	})
	s.Mux.HandleFunc("POST /orders", func(w http.ResponseWriter, r *http.Request) {
		var o Order
		if json.NewDecoder(http.MaxBytesReader(w, r.Body, 4096)).Decode(&o) != nil || o.ID == "" || len(o.ID) > 64 {
			http.Error(w, "want a JSON order with an ID of up to 64 bytes", http.StatusBadRequest)
		} else if err := s.Transact(r.Context(), func(ctx context.Context, tx *stele.Tx) error {
			return errors.Join(orders.Add(ctx, tx, o), emails.Add(ctx, tx, o))
		}); err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
		}
	})
	s.Mux.HandleFunc("GET /orders/{id}", func(w http.ResponseWriter, r *http.Request) {
		if entry, err := byID.Get(r.Context(), r.PathValue("id")); errors.Is(err, kv.ErrNotFound) {
			http.NotFound(w, r)
		} else if err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
		} else {
			json.NewEncoder(w).Encode(json.RawMessage(entry.Value))
		}
	})
	return errors.Join(queueErr, storeErr) // after an error, nothing is started
}
