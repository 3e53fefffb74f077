//go:build integration

package programs

import (
	"context"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/testcluster"
)

// messageLimit returns the size limit of a program's transport, or 0 if it has the usual one.
func messageLimit(seed uint64) int { return [...]int{0, 1 << 20, 0, 4 << 20}[seed%4] }

// limitMessages gives a node's transport the program's limit. Any larger message fails the test.
func limitMessages(t *testing.T, seed uint64, cfg *stele.Config) {
	if limit := messageLimit(seed); limit != 0 {
		cfg.Transport = testcluster.Limited{
			Transport: cfg.Transport,
			Max:       limit,
			Exceeded:  func(what string) { t.Errorf("seed %d: %s", seed, what) },
		}
	}
}

// writeOversized offers the topic under load a record that the transport cannot carry. The ledger
// shows that it is never stored, and that its partition goes on.
func (p *program) writeOversized(step int) {
	limit := messageLimit(p.seed)
	well := p.members(p.well)
	if limit == 0 || len(well) == 0 {
		return
	}

	// It draws nothing, so that a seed has the same faults with and without a limit.
	node := p.c.Node(well[step%len(well)])
	acks := [...]stele.Acks{stele.AcksQuorum, stele.AcksLeader, stele.AcksNone}[step%3]
	producer, err := node.NewProducer(stele.ProducerConfig{Acks: acks})
	if err != nil {
		p.outcome("NewProducer", err)
		return
	}

	ctx, cancel := context.WithTimeout(p.c.T.Context(), callWithin)
	defer cancel()
	defer producer.Close(ctx)
	if !node.Readiness().Ready() {
		return
	}

	record := stele.Record{Value: make([]byte, limit)}
	_, produceErr := producer.Produce(ctx, "orders", record)
	_, acceptErr := node.Accept(ctx, "orders", record)
	for _, err := range []error{produceErr, acceptErr} {
		if _, refused := errors.AsType[*stele.TooLargeError](err); !refused {
			require.False(p.c.T, p.outcome("an oversized record", err), "seed %d: an oversized record may be stored: %v", p.seed, err)
		}
	}
}
