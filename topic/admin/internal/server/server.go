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
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus/promhttp"
	"go.uber.org/zap"

	"github.com/stelelog/stele"
)

const (
	maxBodies = 256 << 20 // of all produce requests together

	bodyTimeout    = 30 * time.Second // to receive a request
	writeTimeout   = 30 * time.Second // to take a piece of an answer
	defaultTimeout = 10 * time.Second // of a call, if ?timeout= says nothing
)

// Server is the HTTP API of one node.
type Server struct {
	node     *stele.Node
	config   Config
	cluster  string
	log      *zap.Logger
	handler  http.Handler
	life     context.Context // ends when the node is to stop
	endLife  context.CancelFunc
	bodies   budget
	desk     desk
	producer struct {
		sync.Mutex
		byAcks [stele.AcksNone + 1]*stele.Producer // nil before the first record
	}
}

// New returns the API of a node.
func New(node *stele.Node, config Config) *Server {
	parts := node.Internals()
	s := &Server{node: node, config: config, cluster: parts.Status().Cluster, log: cmp.Or(config.Logger, parts.Logger.Named("admin"))}
	s.bodies.left = maxBodies
	s.life, s.endLife = context.WithCancel(context.Background())
	mux := http.NewServeMux()
	metrics := http.NotFoundHandler()
	if config.Metrics != nil {
		metrics = promhttp.HandlerFor(config.Metrics, promhttp.HandlerOpts{MaxRequestsInFlight: 4})
	}
	inSync := node.InSyncHandler()
	for pattern, handle := range map[string]handler{
		"GET /metrics":                          func(w http.ResponseWriter, r *http.Request) error { metrics.ServeHTTP(w, r); return nil },
		"GET /ready":                            s.ready,
		"GET /in-sync":                          func(w http.ResponseWriter, r *http.Request) error { inSync.ServeHTTP(w, r); return nil },
		"GET /members/{member}/stop":            lookup(s.planStop),
		"GET /status":                           s.status,
		"GET /topics":                           lookup(s.listTopics),
		"GET /topics/{topic}":                   lookup(s.describeTopic),
		"POST /topics/{topic}":                  withBody(http.StatusCreated, s.createTopic),
		"DELETE /topics/{topic}":                noContent(s.deleteTopic, "grace"),
		"POST /topics/{topic}/undelete":         lookup(s.undeleteTopic),
		"PUT /topics/{topic}/size":              withBody(http.StatusOK, s.resizeTopic),
		"PUT /topics/{topic}/retention":         withBody(http.StatusOK, s.setRetention),
		"GET /topics/{topic}/offsets":           lookup(s.offsets),
		"GET /topics/{topic}/scan":              lookup(s.scan, "cursor"),
		"GET /groups":                           lookup(s.listGroups),
		"GET /groups/{group}":                   lookup(s.describeGroup),
		"DELETE /groups/{group}":                order(s.deleteGroup),
		"POST /groups/{group}/reset":            order(s.resetGroup, "topic", "to", "partition"),
		"POST /groups/{group}/records":          s.consumeGroup,
		"POST /groups/{group}/transform":        s.transformGroup,
		"POST /transactions":                    storeRecords("committed", s.transact),
		"POST /ingress":                         storeRecords("accepted", s.acceptRecords),
		"POST /ingress/flush":                   order(s.flushIngress),
		"POST /backup":                          s.backup,
		"POST /restore":                         s.restore,
		"GET /members":                          lookup(s.members, "local"),
		"POST /members/{member}/decommission":   respond(http.StatusAccepted, s.decommission, "force", "when-possible"),
		"DELETE /members/{member}/decommission": lookup(s.cancelDecommission),
		"GET /members/{member}/decommission":    lookup(s.planDecommission, "force"),
		"POST /members/{member}/promote":        order(s.promote),
		"DELETE /strays/{replica}":              order(s.forget),
		"DELETE /recoveries/{epoch}/hold":       order(s.endHold),
		"GET /quarantine":                       lookup(s.listQuarantine),
		"GET /quarantine/{dir}/records":         s.readQuarantined,
		"DELETE /quarantine/{dir}":              order(s.reclaimQuarantined),
		"POST /quarantine/restore":              withBody(http.StatusOK, s.restoreQuarantined),
		"POST /metadata/leader":                 order(s.transferMetadata, "to"),
		"POST /topics/{topic}/leader":           order(s.transferPartition, "to", "partition"),
		"POST /topics/{topic}/records":          s.produce,
		"GET /topics/{topic}/records":           s.consume,
		"DELETE /topics/{topic}/records":        noContent(s.deleteRecords, "partition", "before"),
		"POST /topics/{topic}/compact":          noContent(s.compactTopic),
		"POST /topics/{topic}/put":              withBody(http.StatusOK, s.put),

		"GET /topics/{topic}/attachments":            lookup(s.listAttachments),
		"PUT /topics/{topic}/attachments/{child}":    order(s.attach, "delay"),
		"DELETE /topics/{topic}/attachments/{child}": order(s.detach),

		"GET /topics/{topic}/queues":                   queueRoute(s.listQueues),
		"POST /topics/{topic}/queues/{queue}":          queueRoute(s.createQueue, "from", "visibility", "dead-letter", "max-attempts"),
		"DELETE /topics/{topic}/queues/{queue}":        queueRoute(s.deleteQueue),
		"POST /topics/{topic}/queues/{queue}/{action}": s.useQueue,
	} {
		mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
			limitTime(w, r)
			s.lastOfConnection(w)
			if pattern != "GET /ready" { // which says that the node stops
				if !s.desk.enter() {
					writeError(w, errStopping)
					return
				}
				defer s.desk.leave()
			}
			err := s.precheck(w, r)
			if err == nil {
				err = handle(w, r)
			}
			if err != nil {
				s.lastOfConnection(w)
				if errors.Is(err, context.DeadlineExceeded) && !errors.Is(err, stele.ErrPartitionLost) {
					err = noted(err, leaderless(s.node.Status(), r.PathValue("topic")))
				}
				writeError(w, err)
			}
		})
	}
	mux.Handle("GET "+pagePath, s.statusPage())
	s.handler = s.guard(mux)
	return s
}

func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) { s.handler.ServeHTTP(w, r) }

// precheck rejects a request before its handler runs.
func (s *Server) precheck(w http.ResponseWriter, r *http.Request) error {
	switch r.Pattern {
	case "GET /ready", "GET /in-sync", "GET /metrics", "GET /status":
		return nil
	case "POST /topics/{topic}", "POST /topics/{topic}/records", "POST /topics/{topic}/put", "PUT /topics/{topic}/size", "PUT /topics/{topic}/retention", "POST /quarantine/restore":
	case "POST /transactions", "POST /ingress", "POST /backup", "POST /restore":
	default:
		// Ignoring the body of `curl -X DELETE -d grace=72h` would delete for good.
		if readJSON(w, r, &struct{}{}) != nil {
			return badRequest("%s takes no body: put parameters in the URL", r.Pattern)
		}
	}
	// The library would wait for the node to join; the client can try another node.
	if at := s.node.Readiness(); (at.Code == stele.Joining || at.Code == stele.WaitingForMembers) && !r.URL.Query().Has("local") {
		return &requestError{http.StatusServiceUnavailable, stele.OutcomeRetry, fmt.Sprintf("%v: %s", stele.ErrNotReady, at.Reason)}
	}
	return nil
}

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
	if s.life.Err() != nil {
		return nil, errStopping
	}
	if s.producer.byAcks[acks] == nil {
		p, err := s.node.NewProducer(stele.ProducerConfig{Acks: acks})
		if err != nil {
			return nil, err
		}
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
		if p != nil {
			err = errors.Join(err, p.Close(ctx))
		}
	}
	return err
}

func writeJSON(w http.ResponseWriter, status int, v any) {
	w.Header().Set("Content-Type", "application/json")
	_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(writeTimeout))
	w.WriteHeader(status)
	enc := json.NewEncoder(w)
	enc.SetEscapeHTML(false)
	_ = enc.Encode(v) // a client that went away needs no answer
}

// ready answers 200 if the node can serve, else 503, and why.
func (s *Server) ready(w http.ResponseWriter, _ *http.Request) error {
	r := s.node.Readiness()
	answer := struct {
		Code   stele.ReadinessCode `json:"code"`
		Reason string              `json:"reason,omitempty"`
	}{r.Code, r.Reason}
	status := http.StatusOK
	if !r.Ready() {
		status = http.StatusServiceUnavailable
	}
	if s.life.Err() != nil {
		status, answer.Code, answer.Reason = http.StatusServiceUnavailable, stele.Closed, "the node is stopping"
	}
	writeJSON(w, status, answer)
	return nil
}
