package server

import (
	"context"
	"fmt"
	"net/http"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/permit"
	"github.com/stelelog/stele/topic/admin/internal/api"
	"github.com/stelelog/stele/topic/auth"
)

// A waiter waits for the delivery of stored records.
type waiter interface{ Wait(context.Context) error }

func pipelineOps() []declaration {
	return []declaration{
		unary("transact", "POST /transactions", Change, storing("committed", (*Server).transact),
			"write to several topics atomically\nA null value is a tombstone.").
			op().needsOnly(toWriteRecords),
		unary("accept", "POST /ingress", Change, storing("accepted", (*Server).acceptRecords),
			"store records for one topic on this node, which delivers them later\nA null value is a tombstone.").
			op().needsOnly(toWriteRecords),
		unary("flushIngress", "POST /ingress/flush", Change, (*Server).flushIngress,
			"wait until a node has delivered the records that it accepted").
			command("flush", printDone).
			op().needs(auth.Describe),
	}
}

type writeIn struct{ Body api.WriteRequest }

// toWriteRecords is the need to write to the topics of a writeIn.
func toWriteRecords(_ *Server, r request) (all []auth.Access) {
	records := r.body.(*api.WriteRequest).Records
	for i, record := range records {
		if i == 0 || record.Topic != records[i-1].Topic {
			all = append(all, permit.Of(auth.Write, record.Topic))
		}
	}
	return all
}

// storing returns an operation that stores the records of an api.WriteRequest.
func storing(
	verb string,
	store func(*Server, context.Context, []api.TextRecord) (waiter, error),
) func(*Server, context.Context, writeIn) (api.OrderAnswer, error) {
	return func(s *Server, ctx context.Context, in writeIn) (a api.OrderAnswer, _ error) {
		if len(in.Body.Records) == 0 {
			return a, badRequest("records are missing")
		}
		a.Done = fmt.Sprintf("%s %d record(s)", verb, len(in.Body.Records))
		delivery, err := store(s, ctx, in.Body.Records)
		if err != nil || !in.Body.Wait {
			return a, err
		}
		if err := delivery.Wait(ctx); err != nil { // never Retry: the records are stored
			return a, &requestError{http.StatusInternalServerError, stele.OutcomeUnknown, fmt.Sprintf("%s, but: %v", a.Done, err)}
		}
		return done(nil, "%s, delivered", a.Done)
	}
}

func recordOfText(r api.TextRecord) stele.Record {
	return stele.Record{Key: append([]byte(nil), r.Key...), Value: r.Value.Bytes()}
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

func (s *Server) flushIngress(ctx context.Context, _ none) (api.OrderAnswer, error) {
	return done(s.node.FlushIngress(ctx), "flushed the backlog of %s", s.node.Name())
}
