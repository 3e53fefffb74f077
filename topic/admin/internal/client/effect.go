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
	Incarnation *string `json:"incarnation"` // only an api.RestoreAnswer has it
}

// result returns the part of the failure's body that says how far the request came, or nil. It has the form of
// the response to a success, and includes the error, so the caller reads it in the same way.
func (f failure) result(body []byte) []byte {
	switch {
	case f.Results != "":
		return []byte(f.Results)
	case f.Code == "restore_incomplete" && f.Incarnation != nil:
		return body
	}
	return nil
}

func (f failure) err() error {
	err := &RemoteError{Outcome: ParseOutcome(f.Outcome), Text: f.Error, Answered: true, Code: f.Code}
	if f.Effect != nil {
		return &EffectError{err, f.Effect}
	}
	return err
}
