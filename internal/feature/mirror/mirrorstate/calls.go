package mirrorstate

import (
	"context"
	"slices"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/network/netaddr"
	"github.com/stelelog/stele/internal/since"
	"github.com/stelelog/stele/storage"
)

// A request is a command, or one of these. Each may be repeated. See format.go for the notation.
//
//	version (1) | 3 (find) | stream ID (16)
//	version (1) | 4 (append) | at least one of: span (64) | length | batch
//	version (1) | 5 (list) | from cluster version 11, optionally: 1 (1), which asks for the reports and the origin too
//	version (1) | 7 (signed) | source | partition | another request
//	version (1) | 8 (relatives)
//	version (1) | 10 (origin)
//
// From cluster version 11, a sender signs its requests with its stream, so that a member can check the rights to that
// name without any state. Report and relatives must be signed, and a report is about the signing stream alone.
//
// The response to list and relatives is a state, to origin an origin, and to forget and to setting the origin it is empty.
// The others get a Reply:
//
//	appended | open (1) | the stream, if it is open | its report
//
// The report is left out if the request was not signed, or if there is none.

// A Reply describes a stream after a request. It may be outdated, which at worst gets the next batch rejected.
type Reply struct {
	Appended int // how many of the request's batches it has appended
	Open     bool
	Stream   Stream
	Report   Report
}

func (r Reply) encode() []byte {
	b := codec.AppendBool(codec.AppendUvarints(nil, r.Appended), r.Open)
	if r.Open {
		b = r.Stream.append(b)
	}
	if r.Report != (Report{}) {
		b = r.Report.append(b)
	}
	return b
}

func decodeReply(b []byte) (r Reply, _ error) {
	d := codec.NewDecoder(b, errMalformed)
	r.Appended = int(d.UvarintMax(ext.MaxState))
	r.Open = d.Bool()
	if r.Open {
		r.Stream = readStream(&d)
	}
	if d.Len() > 0 {
		r.Report = readReport(&d)
	}
	return r, d.End()
}

// A Remote sends requests to the leader of a partition.
type Remote struct {
	Host ext.Host
	To   ext.Partition
	// Sender, if it has a name, is the stream that the requests are about.
	Sender Stream
}

// TakesReports reports whether the partition's cluster has version 11.
func (r Remote) TakesReports() bool {
	return r.Host.Env().Meta.ClusterVersion() >= since.MirrorReports
}

func sign(sender Stream, request []byte) []byte {
	return append(sender.appendIdentity(begin(opSigned)), request...)
}

// unsign returns the stream that has signed a request, and the request inside. The stream has no name if none has.
func unsign(request []byte) (sender Stream, inner []byte, _ error) {
	d := newDecoder(request)
	if d.Byte() != opSigned {
		return Stream{}, request, d.Err()
	}
	sender = readIdentity(d)
	return sender, d.Rest(), d.Err()
}

// VersionOf returns the cluster version that a request needs.
func VersionOf(request []byte) uint64 {
	switch op := newDecoder(request).Byte(); {
	case op >= opInherit:
		return since.LastingMarks
	case op >= opReport:
		return since.MirrorReports
	}
	return since.MirrorStreams
}

func (r Remote) request(body []byte) ext.Request {
	if r.Sender.Name != "" && r.TakesReports() {
		body = sign(r.Sender, body)
	}
	return ext.Request{
		To:         r.To,
		Feature:    ext.Mirrors,
		Body:       body,
		Idempotent: true,
	}
}

func (r Remote) ask(ctx context.Context, q ext.Request) (Reply, error) {
	response, err := r.Host.Call(ctx, q)
	if err != nil {
		return Reply{}, err
	}
	return decodeReply(response)
}

// Find looks a stream up.
func (r Remote) Find(ctx context.Context, id ID) (Reply, error) {
	return r.ask(ctx, r.request(append(begin(opFind), id[:]...)))
}

// Open adds a stream unless it is open. If among is not 0, the partition chooses its home among so many.
func (r Remote) Open(ctx context.Context, s Stream, among uint32) (Reply, error) {
	reply, err := r.ask(ctx, r.request(encodeOpen([]Stream{s}, among)))
	if err == nil && !reply.Open && r.Sender.Name != "" {
		return r.openBeyondShare(ctx, s, among)
	}
	return reply, err
}

// streamsPerRestore keeps a command far below the smallest size limit of a transport.
const streamsPerRestore = 256

// Restore opens sorted streams in a partition that is being restored.
func (r Remote) Restore(ctx context.Context, streams []Stream) error {
	for some := range slices.Chunk(streams, streamsPerRestore) {
		if _, err := r.Host.Call(ctx, r.request(encodeOpen(some, 0))); err != nil {
			return err
		}
	}
	return nil
}

// Batches is a request to append consecutive batches of one stream. The zero value is empty.
type Batches []byte

// Add adds an encoded batch, which is built for the destination and has no producer.
func (b Batches) Add(span Span, batch []byte) Batches {
	if len(b) == 0 {
		b = begin(opAppend)
	}
	return codec.AppendBytes(span.Append(b), batch)
}

// Append makes one attempt to append batches. It stops at the first that does not follow the stream's position.
func (r Remote) Append(ctx context.Context, b Batches) (Reply, error) {
	q := r.request(b)
	q.Once = true // after a failure, Find shows more cheaply what has arrived
	return r.ask(ctx, q)
}

// List returns the partition's state, which has every change that was committed before the call.
func (r Remote) List(ctx context.Context) (*State, error) {
	if r.TakesReports() {
		return r.list(ctx, encodeWholeList())
	}
	return r.list(ctx, begin(opList))
}

func encodeWholeList() []byte { return codec.AppendBool(begin(opList), true) }

// Relatives returns the result of State.Relatives for r.Sender.
func (r Remote) Relatives(ctx context.Context) ([]Stream, error) {
	op := byte(opList)
	if r.TakesReports() {
		op = opRelatives
	}

	state, err := r.list(ctx, begin(op))
	if err != nil {
		return nil, err
	}
	return state.Relatives(r.Sender).Streams(), nil
}

func (r Remote) list(ctx context.Context, request []byte) (*State, error) {
	q := r.request(request)
	q.Bulk = new(netaddr.Bulk)
	response, err := r.Host.Call(ctx, q)
	if err != nil {
		return nil, err
	}
	return Read(response)
}

// Forget removes the streams of a source.
func (r Remote) Forget(ctx context.Context, name string, source storage.Incarnation) error {
	q := r.request(encodeForget(name, source))
	q.Writes = true
	_, err := r.Host.Call(ctx, q)
	return err
}

// Report makes one attempt to tell partition 0 how r.Sender fares. It needs TakesReports.
func (r Remote) Report(ctx context.Context, report Report) (Reply, error) {
	report.Detail = report.Detail[:min(len(report.Detail), MaxDetail)]
	q := r.request(encodeReports(streamReport{r.Sender.ID(), report}))
	q.Once = true // the sender has a newer one by the time of the next attempt
	return r.ask(context.WithValue(ctx, localSender{}, r.Host.Env().Meta), q)
}

// SetOrigin tells a partition what it has been restored from. It needs TakesReports.
func (r Remote) SetOrigin(ctx context.Context, o Origin) error {
	_, err := r.Host.Call(ctx, r.request(encodeOrigin(o)))
	return err
}

// Origin returns what the partition has been restored from, if that is known.
func (r Remote) Origin(ctx context.Context) (Origin, error) {
	if !r.TakesReports() {
		return Origin{}, nil
	}

	response, err := r.Host.Call(ctx, r.request(begin(opOrigin)))
	if err != nil {
		return Origin{}, err
	}
	d := codec.NewDecoder(response, errMalformed)
	return readOrigin(&d), d.End()
}
