package server

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"reflect"
	"slices"
	"strings"

	"go.uber.org/zap"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/permit"
	"github.com/stelelog/stele/topic/admin/internal/api"
	"github.com/stelelog/stele/topic/auth"
)

// An Op declares an operation. Its route, access check, audit entry, command, console form and
// OpenAPI description all follow from the declaration:
//
//	unary(name, route, Change, call, text).effect(find).command("queue x", print).op().confirm("queue").needs(auth.Alter).form(queuePage)
//
// effect and command come first, since they know the types of the input and result.
type Op struct {
	Name    string // unique; the OpenAPI operation ID and the name in the audit log
	Route   string // a pattern of http.ServeMux, with a method
	Access  Access
	Summary string // in the imperative, without a period
	About   string // further sentences

	Params             []Param
	Status             int          // of a successful response
	Body, Result       reflect.Type // of the JSON in the request and response; nil if there is none
	Consumes, Produces string       // media types, if they are not JSON

	// Command is set if the command line generates its command, such as "group reset".
	Command string
	// Print formats a Result. in is the result of Parse.
	Print func(w io.Writer, in, out any)
	// Confirm names the parameter that the console asks the operator to type.
	Confirm string
	// Form is set if the console has a form for it.
	Form *Form

	does   auth.Operation // to the subject of its route
	checks []need
	find   func(*Server, context.Context, any) (api.Effect, error) // see effect
	local  bool                                                    // it is served before the node has joined
	in     reflect.Type
	call   func(*Server, context.Context, any) (any, error)
	stream streamFunc
	packed streamFunc                 // see packedBy
	plain  func(*Server) http.Handler // takes any parameters

	namesAll  bool // see namingAll
	unaudited bool // see withoutAudit
}

// A streamFunc performs an operation, and writes its response. It receives the result of Parse.
type streamFunc func(*Server, context.Context, http.ResponseWriter, *http.Request, any) error

// streamOf adapts a function that takes the operation's input.
func streamOf[In any](serve func(*Server, context.Context, http.ResponseWriter, *http.Request, In) error) streamFunc {
	return func(s *Server, ctx context.Context, w http.ResponseWriter, r *http.Request, in any) error {
		return serve(s, ctx, w, r, *in.(*In))
	}
}

// withoutAudit leaves a frequent step of another, audited operation out of the audit log. A denial is still logged.
func (o *Op) withoutAudit() *Op {
	o.unaudited = true
	return o
}

// A Form describes the console's form for an operation.
type Form struct {
	// Back is the relative URL of the page to return to. A parameter without a value takes the form's.
	Back string
	// Shows names an operation on the same subject whose result the form shows first, if any.
	Shows string
}

// The pages to which a form returns.
const (
	overviewPage = "./"
	topicPage    = "topic?topic"
	queuePage    = "queue?topic&queue"
	groupPage    = "group?group"
	kvPage       = "store?kind=kv&store"
	leasePage    = "store?kind=lease&store"
	schedulePage = "store?kind=schedule&store&kv"
)

// Operations returns all declarations, and the dry runs of those with an effect.
func Operations() (all []*Op) {
	declarations := slices.Concat(
		topicOps(), settingsOps(), recordOps(), groupOps(), progressOps(), queueOps(), jobOps(), storeOps(), keyOps(),
		attachmentOps(), mirrorOps(), pipelineOps(), backupOps(), memberOps(), quarantineOps(), nodeOps(),
	)
	for _, d := range declarations {
		o := d.op()
		all = append(all, o)
		if o.HasEffect() {
			all = append(all, o.DryRun())
		}
	}
	return all
}

type declaration interface{ op() *Op }

func (o *Op) op() *Op { return o }

// Method and Path return the parts of the route.
func (o *Op) Method() string { return strings.Fields(o.Route)[0] }
func (o *Op) Path() string   { return strings.Fields(o.Route)[1] }

// newOp declares an operation whose input is the struct In. See Param for its fields. A field
// named Body is read from the request's JSON, or, if it is a []byte, is the request's body.
func newOp[In any](name, route string, access Access, text string) *Op {
	o := &Op{
		Name:   name,
		Route:  route,
		Access: access,
		Status: http.StatusOK,
		in:     reflect.TypeFor[In](),
	}
	o.Summary, o.About, _ = strings.Cut(text, "\n")
	o.Params = paramsOf(o.in, route)
	if body, ok := o.in.FieldByName("Body"); ok {
		o.Body = body.Type
	}
	return o.needs(map[Access]auth.Operation{Describe: auth.Describe, Read: permit.View, Change: auth.Manage}[access])
}

// none is the input of an operation without parameters, or its result if it responds with 204.
type none struct{}

// A typed is an Op with one result. It does not embed the Op, because the compiler would generate all of
// its methods for each operation, which doubles the time to build this package.
type typed[In, Out any] struct{ o *Op }

func (t typed[In, Out]) op() *Op { return t.o }

// unary declares an operation with one result. The first line of text is its summary.
func unary[In, Out any](
	name, route string,
	access Access,
	call func(*Server, context.Context, In) (Out, error),
	text string,
) typed[In, Out] {
	o := newOp[In](name, route, access, text)
	o.call = func(s *Server, ctx context.Context, in any) (any, error) { return call(s, ctx, *in.(*In)) }
	if o.Result = reflect.TypeFor[Out](); o.Result == reflect.TypeFor[none]() {
		o.Result = nil
		o.Status = http.StatusNoContent
	}
	return typed[In, Out]{o}
}

// command generates a command. print may be nil.
func (t typed[In, Out]) command(name string, print func(io.Writer, In, Out)) typed[In, Out] {
	t.o.Command = name
	t.o.Print = func(w io.Writer, in, out any) {
		result, _ := out.(Out)
		if print != nil { // out is nil for none
			print(w, *in.(*In), result)
		}
	}
	return t
}

// packedBy declares the function that responds instead if the caller gets packed records.
func (t typed[In, Out]) packedBy(serve func(*Server, context.Context, http.ResponseWriter, *http.Request, In) error) typed[In, Out] {
	t.o.packed = streamOf(serve)
	return t
}

func (o *Op) status(code int) *Op       { o.Status = code; return o }
func (o *Op) confirm(param string) *Op  { o.Confirm = param; return o }
func (o *Op) form(back string) *Op      { o.Form = &Form{Back: back}; return o }
func (o *Op) showing(op string) *Op     { o.Form.Shows = op; return o }
func (o *Op) consumes(media string) *Op { o.Consumes = media; return o }

// streaming declares an operation that writes its own response, of the given media type. Its
// context ends with the request's timeout, and the request's own context does not.
func streaming[In any](
	name, route string,
	access Access,
	media string,
	serve func(*Server, context.Context, http.ResponseWriter, *http.Request, In) error,
	text string,
) *Op {
	o := newOp[In](name, route, access, text)
	o.Produces = media
	o.stream = streamOf(serve)
	return o
}

// Streams reports whether the operation is performed with Stream, and not with Call.
func (o *Op) Streams() bool { return o.stream != nil }

// yields declares the type of the JSON values that a streaming operation writes.
func yields[Out any](o *Op) *Op { o.Result = reflect.TypeFor[Out](); return o }

// A sentError is a failure that the response has already reported in its own format.
type sentError struct{ error }

func (e sentError) Unwrap() error { return e.error }

// sent marks err, which may be nil, as reported.
func sent(err error) error {
	if err == nil {
		return nil
	}
	return sentError{err}
}

// WasSent reports whether an error of Stream occurred after the response had begun.
func WasSent(err error) bool { return errors.As(err, new(sentError)) }

// serve handles a request on an operation's route.
func (s *Server) serve(o *Op, w http.ResponseWriter, r *http.Request) error {
	// Ignoring the body of `curl -X DELETE -d grace=72h` would delete permanently.
	if o.Body == nil && o.Consumes == "" && readJSON(w, r, &struct{}{}) != nil {
		return badRequest("%s takes no body: put parameters in the URL", o.Route)
	}

	values, err := url.ParseQuery(r.URL.RawQuery)
	if err != nil {
		return badRequest("malformed query: %v; separate parameters with & and percent-encode their values", err)
	}
	for _, p := range o.Params {
		if p.InPath {
			values.Add(p.Name, r.PathValue(p.Name))
		}
	}

	if o.stream != nil {
		w.Header().Set("X-Accel-Buffering", "no") // or nginx holds records back until its buffer is full
		return s.Stream(w, r, o, values)
	}

	if o.packed != nil && s.packs(r) {
		return s.streamWith(o.packed, w, r, o, values)
	}

	result, effect, err := s.CallWithEffect(w, r, o, values)
	switch {
	case err != nil && effect != nil:
		s.lastOfConnection(w)
		writeJSON(w, StatusOf(err), withEffect(ErrorOf(err), effect))
		return sent(err)
	case err != nil:
	case restoreFailure(result) != nil:
		writeJSON(w, StatusOf(restoreFailure(result)), result)
	case o.Result != nil:
		writeJSON(w, o.Status, withEffect(result, effect))
	case effect != nil && strings.Contains(r.Header.Get("Prefer"), api.PreferEffect):
		writeJSON(w, http.StatusOK, api.WithEffect{Effect: effect})
	default:
		w.WriteHeader(o.Status)
	}
	return err
}

// Call performs an operation with one result for the user of r. It uses w only to read a Body.
func (s *Server) Call(w http.ResponseWriter, r *http.Request, o *Op, values url.Values) (any, error) {
	result, _, err := s.CallWithEffect(w, r, o, values)
	return result, err
}

// CallWithEffect is Call, and also returns the effect of an operation that declares one, unless it
// is known to have done nothing.
func (s *Server) CallWithEffect(
	w http.ResponseWriter,
	r *http.Request,
	o *Op,
	values url.Values,
) (result any, effect *api.Effect, err error) {
	err = s.perform(w, r, o, values, func(ctx context.Context, in any, found *api.Effect) (err error) {
		effect = found
		result, err = o.call(s, context.WithValue(ctx, effectKey{}, found), in)
		if failed := restoreFailure(result); failed != nil { // the result reports it
			return sent(failed)
		}
		return err
	})

	if WasSent(err) {
		err = nil
	}
	if err != nil && outcomeOf(err) != stele.OutcomeUnknown {
		effect = nil
	}

	subject := o.onSubject(s, request{Values: values})[0]
	if effect != nil {
		effect = new(s.visible(r, subject, *effect))
	}
	if dry, ok := result.(api.Effect); ok && err == nil {
		result = s.visible(r, subject, dry)
	}
	return result, effect, err
}

// Stream performs a streaming operation for the user of r.
func (s *Server) Stream(w http.ResponseWriter, r *http.Request, o *Op, values url.Values) error {
	return s.streamWith(o.stream, w, r, o, values)
}

func (s *Server) streamWith(serve streamFunc, w http.ResponseWriter, r *http.Request, o *Op, values url.Values) error {
	return s.perform(w, r, o, values, func(ctx context.Context, in any, _ *api.Effect) error { return serve(s, ctx, w, r, in) })
}

// perform checks access and input, and calls do between two audit entries.
func (s *Server) perform(
	w http.ResponseWriter,
	r *http.Request,
	o *Op,
	values url.Values,
	do func(context.Context, any, *api.Effect) error,
) error {
	user := UserOf(r.Context())
	fields := []zap.Field{zap.String("user", user.Name), zap.String("from", r.RemoteAddr), zap.String("operation", o.Name)}
	if user.Access < o.Access {
		err := &requestError{http.StatusForbidden, stele.OutcomeRefused, fmt.Sprintf("%s needs %v access, and the user has %v",
			o.Name, o.Access, user.Access)}
		s.log.Info("request denied", append(fields, zap.String("target", o.target(values, nil)), zap.String("reason", err.text))...)
		return err
	}

	// The library would wait for the node to join; the client can try another node.
	if at := s.node.Readiness(); (at.Code == stele.Joining || at.Code == stele.WaitingForMembers) && !o.local && !values.Has("local") {
		return &requestError{http.StatusServiceUnavailable, stele.OutcomeRetry, fmt.Sprintf("%v: %s", stele.ErrNotReady, at.Reason)}
	}

	in, timeout, err := o.Parse(values)
	if err != nil {
		return err
	}
	var body any
	if o.Body != nil {
		body = reflect.ValueOf(in).Elem().FieldByName("Body").Addr().Interface()
		reserved, err := s.readBody(w, r, body)
		defer s.bodies.give(reserved)
		if err != nil {
			return err
		}
	}

	ctx, cancel := context.WithTimeout(context.WithValue(r.Context(), requestKey{}, r), timeout)
	defer cancel()

	// The body is read first, because the rights for a pipeline write depend on its records.
	if err := s.authorize(r, o, request{values, body}); err != nil {
		s.log.Info("request denied", append(fields, zap.String("target", o.target(values, body)), zap.Error(err))...)
		return err
	}

	var effect *api.Effect
	if o.HasEffect() { // logged first, so that the old values survive a crash
		effect, err = s.effectBefore(ctx, o, in, timeout)
	}
	if o.Access > Describe && !o.unaudited {
		fields = append(fields, zap.String("target", o.target(values, body)), zap.Uint64("request", s.requests.Add(1)))
		s.log.Info("request started", s.withEffectField(r, fields, effect)...)
		defer func() {
			s.log.Info("request ended", append(s.withEffectField(r, fields, effect), outcomeFields(err)...)...)
		}()
	}

	if err == nil {
		err = do(ctx, in, effect)
	}
	if errors.Is(err, context.DeadlineExceeded) && !errors.Is(err, stele.ErrPartitionLost) {
		err = noted(err, leaderless(s.node.Status(), values.Get("topic")))
	}

	// An offset past the end may be a Unix time that was given by mistake.
	if outside, ok := errors.AsType[*stele.OutOfRangeError](err); ok && outside.Offset > outside.End {
		err = noted(err, api.UnixTimeNote(outside.Offset))
	}
	return err
}
