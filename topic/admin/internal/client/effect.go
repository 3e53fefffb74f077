package client

import "github.com/stelelog/stele/topic/admin/internal/api"

// An EffectError is the failure of an operation that may have had its effect, or a part of it.
type EffectError struct {
	*RemoteError
	Effect *api.Effect
}

func (e *EffectError) Unwrap() error { return e.RemoteError }

// A failure is the body of an error response.
type failure struct {
	api.AnswerError
	api.WithEffect
}

func (f failure) err() error {
	err := &RemoteError{Outcome: ParseOutcome(f.Outcome), Text: f.Error, Answered: true, Code: f.Code}
	if f.Effect != nil {
		return &EffectError{err, f.Effect}
	}
	return err
}
