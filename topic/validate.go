package topic

import (
	"context"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/engine/admit"
	"github.com/stelelog/stele/internal/engine/request"
	"github.com/stelelog/stele/internal/hostcall"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic/record"
)

// A Validator checks a record before it is accepted for a topic. If it returns an
// error or panics, the call fails with a *ValidationError and writes nothing.
//
// It is called once per record, on the node and goroutine of the call and with its
// context, so it must be safe for concurrent use. It must not modify or retain the
// record. It is not called for records that the cluster copies between topics.
type Validator func(ctx context.Context, topic string, record Record) error

// guarded returns v with its panics logged and turned into errors.
func (v Validator) guarded(log *zap.Logger) Validator {
	if v == nil {
		return nil
	}
	site := hostcall.NewSite(log, "Validate")
	return func(ctx context.Context, topic string, record Record) error {
		return site.Do(func() error { return v(ctx, topic, record) })
	}
}

// ValidationError reports that Config.Validate rejected a record. No record of the
// call was written. Its outcome is Refused.
type ValidationError = record.ValidationError

// validate applies Config.Validate to records and returns a *ValidationError for the
// first one it rejects. If ctx has ended by then, the error is Retry and matches
// ctx.Err() instead.
func (m *Manager) validate(ctx context.Context, topic string, records ...Record) error {
	if ctx == nil {
		return ErrNoContext
	}

	for i := 0; m.cfg.Validate != nil && i < len(records); i++ {
		if err := m.cfg.Validate(ctx, topic, records[i]); err != nil {
			if ctx.Err() != nil { // the validator may have been interrupted
				return raftlog.Retry(request.WithReason(ctx.Err(), err))
			}
			m.stats.invalid.Add(1)
			return &ValidationError{Topic: topic, Record: i, Err: err}
		}
	}
	return nil
}

func (m *Manager) admission() admit.Rules {
	return admit.Rules{Validate: m.validate, Limit: m.cfg.limit()}
}
