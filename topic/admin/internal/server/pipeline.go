package server

import (
	"context"
	"fmt"
	"net/http"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/admin/internal/api"
)

// A waiter waits for the delivery of stored records.
type waiter interface{ Wait(context.Context) error }

// storeRecords returns a handler that stores the records of an api.WriteRequest.
func storeRecords(verb string, store func(context.Context, []api.TextRecord) (waiter, error)) func(http.ResponseWriter, *http.Request) error {
	return func(w http.ResponseWriter, r *http.Request) error {
		var request api.WriteRequest
		if err := readJSON(w, r, &request); err != nil {
			return err
		}
		if len(request.Records) == 0 {
			return badRequest("records are missing")
		}
		return order(func(ctx context.Context, _ *http.Request, _ *params) (string, error) {
			done := fmt.Sprintf("%s %d record(s)", verb, len(request.Records))
			delivery, err := store(ctx, request.Records)
			if err != nil || !request.Wait {
				return done, err
			}
			if err := delivery.Wait(ctx); err != nil { // never Retry: the records are stored
				return "", &requestError{http.StatusInternalServerError, stele.OutcomeUnknown, fmt.Sprintf("%s, but: %v", done, err)}
			}
			return done + ", delivered", nil
		})(w, r)
	}
}

func recordOfText(r api.TextRecord) stele.Record {
	return stele.Record{Key: append([]byte(nil), r.Key...), Value: []byte(r.Value)}
}

func (s *Server) transact(ctx context.Context, records []api.TextRecord) (waiter, error) {
	transactor, err := s.node.NewTransactor(ctx, stele.TransactorConfig{})
	if err != nil {
		return nil, err
	}
	defer transactor.Close(ctx)
	tx := transactor.Begin()
	defer tx.Abort()
	for _, r := range records {
		if err := tx.Produce(ctx, r.Topic, recordOfText(r)); err != nil {
			return nil, err
		}
	}
	return tx, tx.Commit(ctx)
}

func (s *Server) acceptRecords(ctx context.Context, texts []api.TextRecord) (waiter, error) {
	var records []stele.Record
	for _, r := range texts {
		if r.Topic != texts[0].Topic {
			return nil, badRequest("topics %q and %q: want one topic", texts[0].Topic, r.Topic)
		}
		records = append(records, recordOfText(r))
	}
	return s.node.Accept(ctx, texts[0].Topic, records...)
}

func (s *Server) flushIngress(ctx context.Context, _ *http.Request, _ *params) (string, error) {
	return "flushed the backlog of " + s.node.Name(), s.node.FlushIngress(ctx)
}
