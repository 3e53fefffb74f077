// Package server serves the admin API for one node. Package admin is its public face.
package server

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/engine/producer"
	"github.com/stelelog/stele/internal/permit"
	"github.com/stelelog/stele/internal/text/redact"
)

const (
	maxBodies = 256 << 20 // of all requests with records together

	bodyTimeout    = 30 * time.Second // to receive a request
	writeTimeout   = 30 * time.Second // to take a piece of an answer
	defaultTimeout = 10 * time.Second // of a call, if ?timeout= says nothing
)

// Server is the HTTP API of one node.
type Server struct {
	node        *stele.Node
	config      Config
	token       atomic.Pointer[string] // replaces config.Token, which only shows whether there is one
	gate        *permit.Gate
	drained     func() bool
	cluster     string
	log         *zap.Logger
	mux         *http.ServeMux
	handler     http.Handler    // mux behind the guard
	requests    atomic.Uint64   // numbers the entries of the audit log
	lifetime    context.Context // ends when the node is to stop
	endLifetime context.CancelFunc
	bodies      budget
	desk        requestCounter
	uploads     uploads
	unconfirmed confirmations
	producer    struct {
		sync.Mutex
		byAcks [stele.AcksNone + 1]*stele.Producer // nil before the first record
	}
}

// New returns the API of a node.
func New(node *stele.Node, config Config) *Server {
	parts := node.Internals()
	s := &Server{
		node:    node,
		config:  config,
		gate:    parts.Gate,
		drained: parts.Drained,
		cluster: parts.Status().Cluster,
		log:     cmp.Or(config.Logger, parts.Logger.Named("admin")),
	}
	s.token.Store(&config.Token)
	if config.Token != "" {
		s.config.Token = redact.Mask // fmt can print s.config, but not what an atomic pointer refers to
	}

	s.bodies.left = maxBodies
	s.uploads.byID = map[string]*upload{}
	s.lifetime, s.endLifetime = context.WithCancel(context.Background())

	s.mux = http.NewServeMux()
	s.handler = s.guard(s.mux)
	for _, o := range Operations() {
		if o.plain == nil {
			s.Handle(o.Route, func(w http.ResponseWriter, r *http.Request) error { return s.serve(o, w, r) })
			continue
		}

		h := o.plain(s)
		s.Handle(o.Route, func(w http.ResponseWriter, r *http.Request) error {
			err := s.authorize(r, o, request{})
			if err == nil {
				h.ServeHTTP(w, r)
			}
			return err
		})
	}

	s.Handle("POST "+queuePath+"/{action}", func(_ http.ResponseWriter, r *http.Request) error {
		return badRequest("action %q: want receive, ack, nack, extend, reject or replay", r.PathValue("action"))
	})
	return s
}

// Handle adds a route behind the guard, before the Server is used. An error of handle becomes the
// response, unless it WasSent.
func (s *Server) Handle(pattern string, handle func(http.ResponseWriter, *http.Request) error) {
	s.mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
		limitTime(w, r)
		s.lastOfConnection(w)
		if pattern != "GET /ready" { // which says that the node stops
			if !s.desk.enter() {
				writeError(w, errStopping)
				return
			}
			defer s.desk.leave()
		}
		if err := handle(w, r); err != nil && !WasSent(err) {
			s.lastOfConnection(w)
			writeError(w, err)
		}
	})
}

func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if !strings.HasPrefix(r.URL.Path, "/") { // the stripped prefix ended with a slash
		r = r.Clone(r.Context())
		r.URL.Path = "/" + r.URL.Path
		if r.URL.RawPath != "" {
			r.URL.RawPath = "/" + r.URL.RawPath
		}
	}
	s.handler.ServeHTTP(w, r)
}

// Names returns those of the cluster and the node.
func (s *Server) Names() (cluster, node string) { return s.cluster, s.node.Name() }

// limitTime bounds how long a client may take to send a body and to take an
// answer. Handlers that wait in between move the second limit.
func limitTime(w http.ResponseWriter, r *http.Request) {
	control := http.NewResponseController(w)
	_ = control.SetWriteDeadline(time.Now().Add(writeTimeout)) // a connection that has no deadlines has broken
	if r.ContentLength != 0 {
		_ = control.SetReadDeadline(time.Now().Add(bodyTimeout))
	}
}

// readAll reads a body of at most so many bytes. Behind it nothing limits how
// long the connection is silent: the answer may take its time.
func readAll(w http.ResponseWriter, r *http.Request, most int64) ([]byte, error) {
	body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, most))
	var large *http.MaxBytesError
	switch {
	case errors.As(err, &large):
		return nil, &requestError{http.StatusRequestEntityTooLarge, stele.OutcomeRefused, fmt.Sprintf("the body has more than %d bytes", most)}
	case err != nil:
		return nil, &requestError{http.StatusBadRequest, stele.OutcomeRetry, fmt.Sprintf("the body did not arrive: %v", err)}
	}
	_ = http.NewResponseController(w).SetReadDeadline(time.Time{})
	return body, nil
}

// budget bounds bytes that are held at the same time.
type budget struct {
	sync.Mutex
	left int64
}

func (b *budget) take(n int64) bool {
	b.Lock()
	defer b.Unlock()
	if b.left < n {
		return false
	}
	b.left -= n
	return true
}

func (b *budget) give(n int64) {
	b.Lock()
	defer b.Unlock()
	b.left += n
}

// theProducer is the one that all requests with these acks share, so that what they bring for
// the same partition travels together.
func (s *Server) theProducer(acks stele.Acks) (*stele.Producer, error) {
	s.producer.Lock()
	defer s.producer.Unlock()
	if s.lifetime.Err() != nil {
		return nil, errStopping
	}
	if s.producer.byAcks[acks] == nil {
		p, err := s.node.NewProducer(stele.ProducerConfig{Acks: acks})
		if err != nil {
			return nil, err
		}

		// A client that has hung up may send its lines again, so the unsent ones must not be appended later.
		(*producer.Producer)(p).WithdrawOnCancel()
		s.producer.byAcks[acks] = p
	}
	return s.producer.byAcks[acks], nil
}

// closeProducers gives the records in flight up to 3 s, and then fails them, so that their requests
// still get a response.
func (s *Server) closeProducers(ctx context.Context) error {
	s.producer.Lock()
	producers := s.producer.byAcks
	s.producer.Unlock()
	ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
	defer cancel()
	var err error
	for _, p := range producers {
		if p == nil {
			continue
		}

		// Close also returns the old losses of clients that chose weak acks, which are no failure of this stop.
		if failed := p.Close(ctx); ctx.Err() != nil {
			err = errors.Join(err, failed)
		}
	}
	return err
}

func writeJSON(w http.ResponseWriter, status int, v any) {
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("X-Content-Type-Options", "nosniff")
	_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(writeTimeout))
	w.WriteHeader(status)
	enc := json.NewEncoder(w)
	enc.SetEscapeHTML(false)
	_ = enc.Encode(v) // a client that went away needs no answer
}
