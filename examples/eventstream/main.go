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
	cfg := stele.Config{Cluster: "events", Secret: []byte(os.Getenv("STELE_SECRET")), LogHandler: slog.Default().Handler()}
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
	go func() { failed <- a.buildView(context.Background()) }() // until the node closes: the last requests need the view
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
	token    string          // of operators
	running  context.Context // its end closes the streams, for which the server would wait
	loaded   atomic.Bool     // the fields below are set, and the view has caught up once
	producer *stele.Producer
	view     *stele.TopicReader
	counts   sync.Map // of events, by kind
}

func (a *app) buildView(ctx context.Context) error {
	if err := retry(ctx, a.open); err != nil {
		return err
	}
	go func() { a.loaded.Store(retry(ctx, a.view.WaitCaughtUp) == nil) }()

	for record, err := range a.view.Records(ctx) {
		if err != nil {
			return err
		}
		n, _ := a.counts.LoadOrStore(string(record.Key), 0)
		a.counts.Store(string(record.Key), n.(int)+1)
	}
	return nil
}

func (a *app) open(ctx context.Context) (err error) {
	if _, err = a.node.EnsureTopic(ctx, "events", stele.TopicConfig{Partitions: 4, DeduplicationWindow: 10 * time.Minute}); err != nil {
		return err
	}
	if a.view, err = a.node.NewTopicReader(ctx, stele.TopicReaderConfig{Topics: []string{"events"}}); err != nil {
		return err
	}
	a.producer, err = a.node.NewProducer(stele.ProducerConfig{})
	return err
}

// retry waits for the cluster. Exiting instead would cost the cluster a voter.
func retry(ctx context.Context, step func(context.Context) error) error {
	for ; ; time.Sleep(time.Second) {
		err := step(ctx)
		if err == nil || stele.OutcomeOf(err) == stele.OutcomeRefused || errors.Is(err, stele.ErrClosed) {
			return err
		}
		slog.Warn("waiting for the cluster", "error", err)
	}
}

func (a *app) routes() *http.ServeMux {
	mux := http.NewServeMux()
	for pattern, handle := range map[string]func(http.ResponseWriter, *http.Request) error{
		"POST /events/{kind}":    a.append,
		"GET /events":            a.stream,
		"GET /counts/{kind}":     a.count,
		"DELETE /members/{name}": a.remove,
		"GET /ready":             func(w http.ResponseWriter, r *http.Request) error { a.node.ReadyHandler().ServeHTTP(w, r); return nil },
	} {
		mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
			if !a.loaded.Load() {
				http.Error(w, "the view is not loaded; the node is "+a.node.Readiness().String(), http.StatusServiceUnavailable)
			} else if err := handle(w, r); err != nil {
				http.Error(w, err.Error(), stele.HTTPStatus(err))
			}
		})
	}
	return mux
}

// append stores the body as an event. A client may repeat the request on any node, with the same key.
func (a *app) append(w http.ResponseWriter, r *http.Request) error {
	text, err := io.ReadAll(http.MaxBytesReader(w, r.Body, 64<<10))
	if err != nil {
		return errors.Join(stele.ErrRefused, err)
	}
	event := stele.Record{Key: []byte(r.PathValue("kind")), Value: text}
	_, _, err = a.producer.ProduceOnce(r.Context(), "events", r.Header.Get("Idempotency-Key"), event)
	return err
}

// count includes every event that any node has acknowledged.
func (a *app) count(w http.ResponseWriter, r *http.Request) error {
	if err := a.view.WaitCaughtUp(r.Context()); err != nil {
		return err
	}
	n, _ := a.counts.Load(r.PathValue("kind"))
	count, _ := n.(int) // 0 for an unknown kind
	return json.NewEncoder(w).Encode(count)
}

// stream sends server-sent events. Their IDs are cursors, from which any node can resume.
func (a *app) stream(w http.ResponseWriter, r *http.Request) error {
	from := stele.TopicReaderConfig{Topics: []string{"events"}, Cursor: stele.Cursor(r.Header.Get("Last-Event-ID"))}
	reader, err := a.node.NewTopicReader(r.Context(), from)
	if err != nil {
		return err
	}
	defer reader.Close()
	defer context.AfterFunc(a.running, reader.Close)()

	w.Header().Set("Content-Type", "text/event-stream")
	out := http.NewResponseController(w)
	_ = out.Flush() // a failed write ends the request's context
	for record, err := range reader.Records(r.Context()) {
		if err != nil {
			break // the client reconnects, and gets the error then if it lasts
		}
		data, _ := json.Marshal(map[string]string{"kind": string(record.Key), "text": string(record.Value)})
		_ = out.SetWriteDeadline(time.Now().Add(10 * time.Second)) // a client that does not read must not hold up a stop
		fmt.Fprintf(w, "id: %s\ndata: %s\n\n", reader.Cursor(), data)
		_ = out.Flush()
	}
	return nil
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
