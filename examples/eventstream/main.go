// Eventstream is an HTTP service with one port. It appends events to a replicated log, counts them in
// memory on every node, and streams them. Start a, b and c like this, and later nodes with -join:
//
//	export STELE_SECRET=$(openssl rand -hex 16) STELE_TOKEN=$(openssl rand -hex 16)
//	eventstream -name a -addr localhost:8081 a=localhost:8081 b=localhost:8082 c=localhost:8083
//	curl -H 'Idempotency-Key: 1' -d tea localhost:8081/events/order; curl -N localhost:8082/events
package main

import (
	"context"
	"crypto/subtle"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"log/slog"
	"net/http"
	"os"
	"os/signal"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/transport/httptransport"
)

func main() {
	cfg := stele.Config{Cluster: "events", Secret: []byte(os.Getenv("STELE_SECRET"))}
	flag.StringVar(&cfg.Name, "name", "", "`name` of this node, whose data is in events-data-NAME")
	addr := flag.String("addr", "localhost:8080", "`host:port` at which clients and the other nodes reach this one")
	flag.Func("join", "`host:port` of a running member; repeat for each", func(s string) error { cfg.Join = append(cfg.Join, s); return nil })
	flag.Parse()
	cfg.Dir = "events-data-" + cfg.Name
	for _, member := range flag.Args() {
		name, addr, _ := strings.Cut(member, "=")
		cfg.InitialMembers = append(cfg.InitialMembers, stele.Peer{Name: name, Addr: addr})
	}

	link := httptransport.Listen(*addr)
	cfg.Listener = link
	cfg.Dialer = httptransport.Dialer(nil)
	node, err := stele.Open(context.Background(), cfg)
	if err != nil {
		log.Fatal(err)
	}

	running, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	a := &app{node: node, token: os.Getenv("STELE_TOKEN"), running: running}
	mux := a.routes()
	mux.Handle(httptransport.Path, link)
	server := &http.Server{Addr: *addr, Handler: mux, ReadHeaderTimeout: 10 * time.Second}

	failed := make(chan error, 2)
	go func() { failed <- server.ListenAndServe() }()
	go func() { failed <- a.keepView(context.Background()) }() // until the node closes: the last requests need the view
	select {
	case <-running.Done():
	case err = <-failed:
	}
	stop() // a second signal kills

	grace, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	if err := errors.Join(err, node.WaitToStop(grace), server.Shutdown(grace), node.Shutdown(grace)); err != nil {
		log.Fatal(err)
	}
}

type app struct {
	node     *stele.Node
	token    string               // of operators
	running  context.Context      // its end closes the streams, for which the server would wait
	producer *stele.Producer      // set before the first view
	view     atomic.Pointer[view] // nil while there is no topic to read
}

// A view counts the events in the topic.
type view struct {
	reader *stele.TopicReader
	loaded atomic.Bool // it has caught up once
	counts sync.Map    // by kind
}

// keepView builds a view, and another whenever one ends, as when an operator deletes the topic to restore it.
// It returns only when the node has ended. Exiting for any other reason would cost the cluster a voter.
func (a *app) keepView(ctx context.Context) error {
	for ; ; time.Sleep(time.Second) {
		if err := a.node.WaitReady(ctx); err != nil {
			return err // the node was closed or removed, or has failed
		}
		slog.Warn("the view is unavailable", "error", a.buildView(ctx))
	}
}

// buildView counts events until an error occurs.
func (a *app) buildView(ctx context.Context) error {
	if err := a.setUp(ctx); err != nil {
		return err
	}

	// The counts cover the events that the topic retained when the view was built, and all later ones.
	// To count removed events too, save the view, as docs/views.md shows.
	reader, err := a.node.NewTopicReader(ctx, stele.TopicReaderConfig{Topics: []string{"events"}})
	if err != nil {
		return err
	}
	defer reader.Close()

	v := &view{reader: reader}
	a.view.Store(v)
	defer a.view.Store(nil)

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go v.awaitLoaded(ctx)

	for record, err := range reader.Records(ctx) {
		if err != nil {
			return err
		}
		n, _ := v.counts.LoadOrStore(string(record.Key), 0)
		v.counts.Store(string(record.Key), n.(int)+1)
	}
	return nil
}

// setUp declares the topic, but only once in a process: a restore needs the name of a deleted topic to stay free.
// A process that starts between the deletion and the restore creates the topic again, and the restore then fails.
// In that case, delete the new topic, with any events that it has accepted, and repeat the restore.
func (a *app) setUp(ctx context.Context) (err error) {
	if a.producer != nil {
		return nil
	}

	if _, err = a.node.EnsureTopic(ctx, "events", stele.TopicConfig{Partitions: 4, DeduplicationWindow: 10 * time.Minute}); err != nil {
		return err
	}
	a.producer, err = a.node.NewProducer(stele.ProducerConfig{})
	return err
}

// awaitLoaded marks the view as loaded when it has caught up, unless ctx ends first.
func (v *view) awaitLoaded(ctx context.Context) {
	for ; ctx.Err() == nil; time.Sleep(time.Second) {
		err := v.reader.WaitCaughtUp(ctx)
		if err == nil {
			v.loaded.Store(true)
			return
		}
		slog.Warn("the view has not caught up", "error", err)
	}
}

func (a *app) routes() *http.ServeMux {
	mux := http.NewServeMux()
	mux.Handle("POST /events/{kind}", a.withView(a.append))
	mux.Handle("GET /events", a.withView(a.stream))
	mux.Handle("GET /counts/{kind}", a.withView(count))
	mux.Handle("GET /ready", a.withView(a.ready))
	mux.Handle("DELETE /members/{name}", handler(a.remove)) // an operator may need it most when there is no view
	return mux
}

// A handler returns its error before it has begun to respond.
type handler func(http.ResponseWriter, *http.Request) error

func (h handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	err := h(w, r)
	switch {
	case isExpired(err):
		http.Error(w, err.Error(), http.StatusGone)
	case errors.Is(err, stele.ErrTopicDeleted), errors.Is(err, stele.ErrTopicNotFound): // until it is restored
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
	case err != nil:
		http.Error(w, err.Error(), stele.HTTPStatus(err))
	}
}

// withView responds with 503 unless a view is loaded.
func (a *app) withView(handle func(http.ResponseWriter, *http.Request, *view) error) handler {
	return func(w http.ResponseWriter, r *http.Request) error {
		if v := a.view.Load(); v != nil && v.loaded.Load() {
			return handle(w, r, v)
		}
		http.Error(w, "the view is not loaded; the node is "+a.node.Readiness().String(), http.StatusServiceUnavailable)
		return nil
	}
}

func (a *app) ready(w http.ResponseWriter, r *http.Request, _ *view) error {
	a.node.ReadyHandler().ServeHTTP(w, r)
	return nil
}

// append stores the body as an event. A client may repeat the request on any node, with the same key.
func (a *app) append(w http.ResponseWriter, r *http.Request, _ *view) error {
	text, err := io.ReadAll(http.MaxBytesReader(w, r.Body, 64<<10))
	if err != nil {
		return errors.Join(stele.ErrRefused, err)
	}
	event := stele.Record{Key: []byte(r.PathValue("kind")), Value: text}
	_, _, err = a.producer.ProduceOnce(r.Context(), "events", r.Header.Get("Idempotency-Key"), event)
	return err
}

// count includes every event that any node has acknowledged.
func count(w http.ResponseWriter, r *http.Request, v *view) error {
	if err := v.reader.WaitCaughtUp(r.Context()); err != nil {
		return err
	}
	n, _ := v.counts.Load(r.PathValue("kind"))
	events, _ := n.(int) // 0 for an unknown kind
	return json.NewEncoder(w).Encode(events)
}

// expiredID is the last ID of a stream that has missed events.
const expiredID = "expired"

var errExpired = errors.New("the stream has missed events: open a new one, without Last-Event-ID")

// isExpired reports whether a stream cannot continue, because its next events were removed or the topic was replaced.
func isExpired(err error) bool {
	return errors.Is(err, errExpired) || errors.As(err, new(*stele.OutOfRangeError)) || errors.As(err, new(*stele.StaleCursorError))
}

// stream sends server-sent events. Their IDs are cursors, from which any node can resume. An expired cursor gets
// the status 410. A browser reconnects when a stream ends, but stops at any status other than 200.
func (a *app) stream(w http.ResponseWriter, r *http.Request, _ *view) error {
	cursor := r.Header.Get("Last-Event-ID")
	if cursor == expiredID {
		return errExpired
	}

	reader, err := a.node.NewTopicReader(r.Context(), stele.TopicReaderConfig{Topics: []string{"events"}, Cursor: stele.Cursor(cursor)})
	if err != nil {
		return err
	}
	defer reader.Close()
	defer context.AfterFunc(a.running, reader.Close)()

	// Only a read shows that a cursor has expired, so the status waits for the first one.
	message := ":\n\n"
	if cursor != "" {
		message, err = nextMessage(r.Context(), reader, time.Second)
	}
	if isExpired(err) {
		return err
	}

	w.Header().Set("Content-Type", "text/event-stream")
	w.Header().Set("X-Accel-Buffering", "no") // or nginx holds the events back
	for err == nil {
		send(w, message)
		message, err = nextMessage(r.Context(), reader, 15*time.Second)
	}

	// After any error the client reconnects. This ID makes sure that it then gets 410, whichever partition is read first.
	if isExpired(err) {
		send(w, "id: "+expiredID+"\n\n")
	}
	return nil
}

// nextMessage returns the next event. If none comes in time, it returns a comment, which keeps proxies from closing the stream.
func nextMessage(ctx context.Context, reader *stele.TopicReader, patience time.Duration) (string, error) {
	wait, cancel := context.WithTimeout(ctx, patience)
	defer cancel()

	for record, err := range reader.Records(wait) {
		if err == nil {
			data, _ := json.Marshal(map[string]string{"kind": string(record.Key), "text": string(record.Value)})
			return fmt.Sprintf("id: %s\ndata: %s\n\n", reader.Cursor(), data), nil
		}
		if !errors.Is(err, context.DeadlineExceeded) {
			return "", err
		}
	}
	return ":\n\n", ctx.Err()
}

// send writes a message at once. If that fails, the server ends the request's context.
func send(w http.ResponseWriter, message string) {
	out := http.NewResponseController(w)
	_ = out.SetWriteDeadline(time.Now().Add(10 * time.Second)) // a client that does not read must not hold up a stop
	defer out.SetWriteDeadline(time.Time{})

	_, _ = io.WriteString(w, message)
	_ = out.Flush()
}

// remove decommissions a member. With ?dead, it removes only a member that is marked dead.
func (a *app) remove(w http.ResponseWriter, r *http.Request) error {
	if a.token == "" || subtle.ConstantTimeCompare([]byte(r.Header.Get("Authorization")), []byte("Bearer "+a.token)) != 1 {
		w.WriteHeader(http.StatusUnauthorized)
		return nil
	}
	leaving, err := a.node.Decommission(r.Context(), r.PathValue("name"), stele.DecommissionOptions{IfDead: r.URL.Query().Has("dead")})
	if err != nil {
		return err
	}
	return leaving.Wait(r.Context())
}
