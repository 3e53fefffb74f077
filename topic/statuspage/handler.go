// Package statuspage serves a read-only web page about a Stele cluster: its health,
// members, partitions, consumer groups, queues, moves, quarantine and throughput.
//
//	mux.Handle("/debug/stele", statuspage.Handler(node))
//
// The page covers the whole cluster, whichever node serves it. It needs no quorum:
// it shows what the reachable members report, and names those that did not.
//
// The handler does not authenticate requests. The page shows names, addresses and
// error messages, but no records.
package statuspage

import (
	"bytes"
	"context"
	"net/http"
	"time"

	"github.com/stelelog/stele"
)

// maxAge is how long requests share one snapshot.
const maxAge = time.Second

// Handler returns a handler that serves the status page for GET and HEAD requests.
//
// The page is a single self-contained document, so the handler works at any path. It
// is safe for concurrent use, does nothing between requests, and queries the other
// members at most once a second. If node is nil, it responds with status 503.
//
// The page refreshes every two seconds and wakes no idle partition. A member that takes over 1.5 s to
// report is shown as unreachable, and a node that is cut off shows only its own side. Tables list
// problems first, 25 rows at a time. A partition has one of these states:
//
//	in sync           It has a leader, and all replicas respond.
//	lagging           A replica is more than 10,000 entries behind.
//	impaired          A replica has failed or is being repaired.
//	under-replicated  Fewer replicas respond than the topic requires.
//	not reported      Its leader may be on a node that sent no report.
//	offline           No reachable node knows a leader that has a majority.
//	lost              A forced recovery left no replica.
//
// Figures are not linearizable, and ≥ marks a sum that lacks some partitions. Groups and queues
// without a reachable leader are not listed. In the table of moves, a node that is struck out does not
// respond. The chart covers up to five minutes, and is sampled only while the page is open.
func Handler(node *stele.Node) http.Handler {
	return &handler{node: node, lock: make(chan struct{}, 1)}
}

type handler struct {
	node *stele.Node

	lock    chan struct{} // guards the fields below
	last    *snapshot
	expires time.Time
	meter   meter
}

func (h *handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Cache-Control", "no-store")
	if r.Method != http.MethodGet && r.Method != http.MethodHead {
		w.Header().Set("Allow", "GET, HEAD")
		http.Error(w, "statuspage: want GET or HEAD", http.StatusMethodNotAllowed)
		return
	}
	if h.node == nil {
		http.Error(w, "statuspage: the node is nil", http.StatusServiceUnavailable)
		return
	}

	q, err := parseQuery(r.URL.Query())
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}

	var body bytes.Buffer
	s, err := h.snapshot(r.Context())
	if err == nil {
		err = render(&body, s, q)
	}
	if err != nil {
		http.Error(w, "statuspage: "+err.Error(), http.StatusServiceUnavailable)
		return
	}

	w.Header().Set("Content-Type", "text/html; charset=utf-8")
	w.Header().Set("Content-Security-Policy", securityPolicy())
	w.Header().Set("X-Content-Type-Options", "nosniff")
	_, _ = body.WriteTo(w) // the client may have gone
}

// snapshot returns a recent snapshot.
func (h *handler) snapshot(ctx context.Context) (*snapshot, error) {
	select {
	case h.lock <- struct{}{}:
		defer func() { <-h.lock }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	if now := time.Now(); !now.Before(h.expires) {
		s := summarize(h.node.Internals().Survey(context.WithoutCancel(ctx))) // other requests will use it
		s.Time = now.UTC()
		s.Chart = h.meter.observe(now, s.Partitions)
		h.last = s
		h.expires = time.Now().Add(maxAge)
	}
	return h.last, nil
}
