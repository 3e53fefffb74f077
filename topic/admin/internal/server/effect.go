package server

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"reflect"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/permit"
	"github.com/stelelog/stele/topic/admin/internal/api"
	"github.com/stelelog/stele/topic/auth"
)

// effect declares that the operation deletes, skips or resets. find changes nothing, and says what
// the operation would do now. From it follow a dry run, the question that the command and console
// ask, and the effect in the result and the audit log. See detachEffect for an example.
//
// An error of find fails a dry run, but not the operation, which may be what repairs the cause. Only an
// operation with a jobGuard then needs drop-jobs.
func (t typed[In, Out]) effect(find func(*Server, context.Context, In) (api.Effect, error)) typed[In, Out] {
	t.o.find = func(s *Server, ctx context.Context, in any) (api.Effect, error) {
		return find(s, ctx, *in.(*In))
	}
	return t
}

// namingAll declares that a dry run names every dependent, because the user must check each of them.
func (t typed[In, Out]) namingAll() typed[In, Out] {
	t.o.namesAll = true
	return t
}

// abridged returns e with a count in the place of the dependents beyond maxDependents.
func abridged(e api.Effect) api.Effect {
	if more := len(e.Dependents) - maxDependents; more > 1 {
		e.Dependents = append(e.Dependents[:maxDependents], fmt.Sprint(more, " more"))
	}
	return e
}

const (
	maxDependents = 100    // that an effect names
	maxCounted    = 10_000 // of things that must be read to be counted
)

// A part is a part of an effect that may be unavailable. what names its subject.
type part struct {
	what string
	find func(context.Context, *api.Effect) error
}

// count finds some parts at once, and adds them to e. One that fails or is slow leaves a note, so
// that a dead partition costs neither the other parts nor the old values.
func count(ctx context.Context, e *api.Effect, parts ...part) {
	ctx, cancel := context.WithTimeout(ctx, effectWait)
	defer cancel()

	found := make([]api.Effect, len(parts))
	var calls sync.WaitGroup
	for i, p := range parts {
		calls.Go(func() {
			if err := p.find(ctx, &found[i]); err != nil {
				noteUnknown(&found[i], p.what, err)
			}
		})
	}
	calls.Wait()

	for _, f := range found {
		e.Counts = append(e.Counts, f.Counts...)
		e.Dependents = append(e.Dependents, f.Dependents...)
		e.Notes = append(e.Notes, f.Notes...)
		e.Old = append(e.Old, f.Old...)
		e.Undo = append(e.Undo, f.Undo...)
	}
}

// noteUnknown omits the error's text, which may quote a key.
func noteUnknown(e *api.Effect, what string, err error) {
	e.Note("not known: %s (%s)", what, classOf(err).code)
}

// withoutCounts returns an effect whose records could not be counted, or err if that is a refusal.
func withoutCounts(e api.Effect, err error) (api.Effect, error) {
	if outcomeOf(err) == stele.OutcomeRefused {
		return e, err
	}
	noteUnknown(&e, "the number of records", err)
	return e, nil
}

// effectKey holds the *api.Effect of an operation in the context of its call.
type effectKey struct{}

// effectOf returns the effect of the operation in progress, for it to add what is known only afterwards.
func effectOf(ctx context.Context) *api.Effect { return ctx.Value(effectKey{}).(*api.Effect) }

// HasEffect reports whether the operation declares an effect.
func (o *Op) HasEffect() bool { return o.find != nil }

// DryRun returns the operation that reports the effect of o. It needs the same access.
func (o *Op) DryRun() *Op {
	dry := *o
	dry.Name = o.Name + "DryRun"
	dry.Route = o.Method() + " " + api.DryRun + o.Path()
	dry.Summary = "show the effect of " + o.Name + ", and change nothing"
	dry.About = ""
	dry.Status = http.StatusOK
	dry.Result = reflect.TypeFor[api.Effect]()
	dry.Command = ""
	dry.Print = nil
	dry.Confirm = ""
	dry.Form = nil
	dry.find = nil
	dry.call = func(s *Server, ctx context.Context, in any) (any, error) {
		e, err := o.find(s, ctx, in)
		if !o.namesAll {
			e = abridged(e)
		}
		return e, err
	}
	return &dry
}

// effectWait bounds the time for which finding its effect delays an operation.
const effectWait = 3 * time.Second

// effectBefore returns the effect of an operation that is about to begin, and an error if the operation must not
// begin because of the jobs that it would drop. Unless those are still unknown, it leaves the operation most of its timeout.
func (s *Server) effectBefore(ctx context.Context, o *Op, in any, timeout time.Duration) (*api.Effect, error) {
	brief, cancel := context.WithTimeout(ctx, min(effectWait, timeout/3))
	defer cancel()
	e, err := o.find(s, brief, in)

	// An election that outlasts the first attempt must not let the operation pass unchecked.
	guard, ok := in.(guarded)
	keepsJobs := ok && !guard.mayDropJobs()
	if keepsJobs && err != nil && outcomeOf(err) != stele.OutcomeRefused {
		if e, err = o.find(s, ctx, in); err != nil && outcomeOf(err) != stele.OutcomeRefused {
			text := fmt.Sprintf("nothing was changed: %v; -drop-jobs goes on without looking for unfinished jobs", err)
			return nil, refusal{&requestError{http.StatusServiceUnavailable, stele.OutcomeRetry, text}, err}
		}
	}

	if err != nil {
		e = api.Effect{Summary: "not known (" + classOf(err).code + ")"} // the error's text may quote a key
	}
	e = abridged(e) // it goes into the audit log
	if keepsJobs {
		return &e, checkJobs(&e)
	}
	return &e, nil
}

// withEffectField returns the fields of an audit entry, with the effect if there is one.
func (s *Server) withEffectField(r *http.Request, fields []zap.Field, e *api.Effect) []zap.Field {
	if e == nil {
		return fields
	}
	return append(slices.Clip(fields), zap.Reflect("effect", e.WithoutPrivate().WithFlags(s.auditFlags(r))))
}

// visible returns what the user of r may see of the effect of an operation on subject.
func (s *Server) visible(r *http.Request, subject auth.Access, e api.Effect) api.Effect {
	subject.Operation = permit.View
	if e.Private && !s.allows(r, subject) {
		e = e.WithoutPrivate()
		e.Notes = append(slices.Clip(e.Notes), "the old values need read access")
	}
	if len(e.Dependents) > 0 && !s.allows(r, auth.Access{Operation: auth.Describe}) {
		e.Dependents = []string{api.Plural(len(e.Dependents), "object", "objects") + ", whose names need access to describe the cluster"}
	}
	return e.WithFlags(responseFlags(r))
}

// withEffect returns the JSON object of a result or error, with the field effect.
func withEffect(v any, e *api.Effect) any {
	if e == nil {
		return v
	}
	var text bytes.Buffer
	enc := json.NewEncoder(&text)
	enc.SetEscapeHTML(false)
	_ = enc.Encode(v) // results always encode

	text.Truncate(text.Len() - len("}\n"))
	if text.Len() > len("{") {
		text.WriteByte(',')
	}
	text.WriteString(`"effect":`)
	_ = enc.Encode(e)
	text.WriteByte('}')
	return json.RawMessage(text.Bytes())
}

// A refusal is a requestError with a reason that gives it its code.
type refusal struct {
	*requestError
	reason error
}

func (r refusal) Unwrap() []error { return []error{r.requestError, r.reason} }

// refused returns a refusal for a reason of the library, such as stele.ErrNotAttached.
func refused(reason error) error {
	return refusal{&requestError{StatusOf(reason), stele.OutcomeRefused, reason.Error()}, reason}
}
