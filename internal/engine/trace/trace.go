// Package trace reports operations to the host's tracing hook, and carries trace context in records.
package trace

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/network/msglimit"
	"github.com/stelelog/stele/internal/reserved"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/record"
)

// Operation is topic.Operation, which documents the fields.
type Operation struct {
	Name      string
	Topic     string
	Partition int
	Records   int
	Bytes     int
	Leader    raftlog.NodeID
	Consumer  string
	Offset    storage.Offset
}

// The names of the operations that only a Propagator reports.
const (
	OpProcess     = "process"
	OpTransaction = "transaction"
)

// A Propagator continues traces through records. A nil one does nothing.
type Propagator struct {
	Meta    *metastore.Store
	Limit   msglimit.Limit
	Inject  func(context.Context) []record.Header
	Extract func(context.Context, []record.Header) context.Context
	Begin   func(context.Context, Operation) (context.Context, func(error))
}

// Carry returns the records with the trace context of ctx in their headers. It does not change its
// argument. The entries of state machines get none.
func (p *Propagator) Carry(ctx context.Context, topic string, records []record.Record) []record.Record {
	if p == nil || ctx == nil {
		return records
	}
	headers := p.Inject(ctx)
	if len(headers) == 0 {
		return records
	}

	t, err := p.Meta.Topic(topic)
	limit := int(t.Config.MaxRecordBytes)
	switch {
	case err == nil && reserved.HoldsMachine(&t), err != nil && reserved.Is(topic):
		return records
	case err != nil: // created a moment ago, on another node
		limit = metastore.MaxRecordBytes
	}

	records = slices.Clone(records)
	for i, r := range records {
		r.Headers = merge(r.Headers, headers)
		if r.Size() <= p.Limit.Growth(&records[i], limit) {
			records[i] = r
		}
	}
	return records
}

// merge returns own with added in place of the headers with their keys. The library's own headers
// stay last, where their readers look for them.
func merge(own, added []record.Header) []record.Header {
	all := slices.DeleteFunc(append(make([]record.Header, 0, len(own)+len(added)), own...), func(h record.Header) bool {
		return slices.ContainsFunc(added, func(a record.Header) bool { return a.Key == h.Key })
	})
	at := len(all)
	for at > 0 && strings.HasPrefix(all[at-1].Key, "stele-") {
		at--
	}
	return slices.Insert(all, at, added...)
}

var errPanicked = errors.New("the handler panicked")

// Process calls handler in the trace of a record that a queue or group delivers. p must not be nil.
func (p *Propagator) Process(
	ctx context.Context,
	consumer, topic string,
	at record.Position,
	r *record.Record,
	handler func(context.Context) error,
) (err error) {
	ctx, end := p.Begin(p.Extract(ctx, r.Headers), Operation{
		Name:      OpProcess,
		Topic:     topic,
		Partition: int(at.Partition),
		Records:   1,
		Bytes:     r.Size(),
		Consumer:  consumer,
		Offset:    at.Offset,
	})

	// If the handler panics, the trace ends with this error.
	err = errPanicked
	defer func() { end(err) }()
	return handler(ctx)
}
