package daemon

import (
	"encoding/json"
	"errors"
	"net/http"

	"github.com/stelelog/stele"
)

// The node's probes know nothing of the program around it. While that program cannot serve, both must fail: /ready
// because load balancers would send it requests, and /in-sync because a deploy would go on to the next node.

// Unready is the response of /ready while the program, rather than its node, cannot serve.
type Unready struct {
	Code   string `json:"code"`
	Reason string `json:"reason"`

	// awaitsUpgrade says that the program can start only after a deploy has reached the other members.
	// /in-sync must not hold that deploy up.
	awaitsUpgrade bool
}

// SetUnready makes /ready and /in-sync fail although the node passes them, until it is called with nil.
func (d *Daemon) SetUnready(why *Unready) { d.unready.Store(why) }

// awaitsUpgrade reports whether err asks for a cluster version that only other members hold back.
// maxVersion is this node's Config.MaxVersion.
func awaitsUpgrade(err error, maxVersion uint64) bool {
	low, ok := errors.AsType[*stele.ClusterVersionError](err)
	return ok && (maxVersion == 0 || low.Needs <= maxVersion)
}

// write fails a probe.
func (u *Unready) write(w http.ResponseWriter) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(http.StatusServiceUnavailable)
	_ = json.NewEncoder(w).Encode(u) // the client may have gone
}

// failInSync serves /in-sync for a program that cannot serve. The request still reaches the node, because
// it starts the node's own check, and because a node that has not caught up has the better reason.
func (d *Daemon) failInSync(w http.ResponseWriter, r *http.Request, why *Unready) {
	node := &successFilter{ResponseWriter: w}
	d.admin.ServeHTTP(node, r)

	if node.succeeded {
		failure := Unready{Code: "not-in-sync", Reason: "the node has caught up, but its program does not serve: " + why.Reason}
		failure.write(w)
	}
}

// A successFilter drops a response with the status 200, and passes on any other.
type successFilter struct {
	http.ResponseWriter
	succeeded bool
}

func (f *successFilter) WriteHeader(status int) {
	f.succeeded = status == http.StatusOK
	if !f.succeeded {
		f.ResponseWriter.WriteHeader(status)
	}
}

func (f *successFilter) Write(body []byte) (int, error) {
	if f.succeeded {
		return len(body), nil
	}
	return f.ResponseWriter.Write(body)
}
