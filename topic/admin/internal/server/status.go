package server

import (
	"context"
	"net/http"

	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/admin/internal/api"
	"github.com/stelelog/stele/topic/statuspage"
)

const pagePath = "/ui"

func nodeOps() []declaration {
	plain := func(name, route, media string, handler func(*Server) http.Handler, text string) *Op {
		o := newOp[none](name, route, Describe, text)
		o.Produces = media
		o.plain = handler
		return o
	}
	const jsonType = "application/json"
	local := unary("nodeStatus", "GET /status", Describe, (*Server).status, "describe this node and its replicas")
	local.op().local = true
	problems := unary("listProblems", "GET /problems", Describe, (*Server).problems,
		"list what is wrong, the critical problems first\nIt needs no quorum. Only a user who may read a problem's subject gets its detail.")
	problems.op().local = true
	return []declaration{
		local,
		problems,
		plain("ready", "GET /ready", jsonType, func(s *Server) http.Handler { return http.HandlerFunc(s.ready) },
			"report whether the node can serve\nThe status is 200 or 503, and the body has a code and a reason.").needsOnly(),
		plain("inSync", "GET /in-sync", jsonType, func(s *Server) http.Handler { return s.node.InSyncHandler() },
			"report whether the node has caught up, so that another may stop\nThe status is 200 or 503.").needsOnly(),
		plain("metrics", "GET /metrics", "text/plain", (*Server).metrics, "serve Prometheus metrics, if they are configured").needsOnly(),
		unary("metricsToken", "POST /metrics/token", Change, (*Server).metricsToken,
			"print a bearer token that allows only reading the metrics\nIt works on every node that has the same API token, and changes with that token.").
			command("metrics-token", printMetricsToken),
		plain("statusPage", "GET "+pagePath, "text/html", func(s *Server) http.Handler {
			return statuspage.Handler(s.node)
		}, "serve the status page"),
		plain("openAPI", "GET /openapi.json", jsonType, func(*Server) http.Handler {
			return http.HandlerFunc(serveOpenAPI)
		}, "serve this description").needsOnly(),
	}
}

func (s *Server) metrics() http.Handler {
	if s.config.Metrics == nil {
		return http.NotFoundHandler()
	}
	return promhttp.HandlerFor(s.config.Metrics, promhttp.HandlerOpts{MaxRequestsInFlight: 4})
}

func serveOpenAPI(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Content-Type", "application/json")
	_, _ = w.Write(OpenAPI()) // the client may have gone
}

// ready answers 200 if the node can serve, else 503, and why.
func (s *Server) ready(w http.ResponseWriter, r *http.Request) {
	ok, code, reason := s.node.Internals().ReadyProbe()
	answer := struct {
		Code   stele.ReadinessCode `json:"code"`
		Reason string              `json:"reason,omitempty"`
	}{stele.ReadinessCode(code), api.AddFlags(reason, responseFlags(r), api.AdviceCallsNode)}
	status := http.StatusOK
	if !ok {
		status = http.StatusServiceUnavailable
	}
	if s.lifetime.Err() != nil {
		status = http.StatusServiceUnavailable
		answer.Code = stele.Closed
		answer.Reason = "the node is stopping"
	}
	writeJSON(w, status, answer)
}

// members are the cluster's, or before there is one those of the flags. Only the
// flags know where an HTTP API is.
func (n *Config) members(known []stele.Member) []api.MemberAnswer {
	all := []api.MemberAnswer{}
	web := map[string]string{}
	for _, p := range n.Peers {
		web[p.Name] = p.HTTP
		if len(known) == 0 {
			all = append(all, api.MemberAnswer{Name: p.Name, Addr: p.Addr, HTTP: p.HTTP})
		}
	}

	at := map[string]int{}
	for _, m := range known {
		i, ok := at[m.Name]
		if !ok {
			i = len(all)
			at[m.Name] = i
			all = append(all, api.MemberAnswer{})
		}
		all[i] = api.MemberAnswer{Name: m.Name, Addr: m.Addr, HTTP: web[m.Name]} // the newest incarnation of a name wins
	}
	return all
}

type statusIn struct {
	Topic string `param:"topic" help:"show the partitions of this <topic> only"`
}

func (s *Server) status(_ context.Context, in statusIn) (api.StatusAnswer, error) {
	st := s.node.Status()
	names := map[stele.NodeID]string{}
	replicas := map[uint64]string{} // of the metadata
	members := s.node.Members()
	for _, m := range members {
		names[m.Node] = m.Name
		replicas[uint64(m.Replica)] = m.Name
	}

	a := api.StatusAnswer{
		Name:      st.Name,
		Addr:      st.Addr,
		ID:        uint64(st.Node),
		Cluster:   s.cluster,
		ClusterID: st.ClusterID.String(),
		Code:      st.Readiness.Code,
		Reason:    st.Readiness.Reason,
		Members:   s.config.members(members),
		Groups:    []api.GroupAnswer{},
	}
	a.Recoveries = api.RecoveriesOf(st.Recoveries)

	only := in.Topic
	if g := st.Metadata; g.Group != 0 {
		line := api.GroupAnswer{
			Group:         uint64(g.Group),
			Replica:       uint64(g.Replica),
			Role:          g.Role.String(),
			Term:          uint64(g.Term),
			Leader:        replicas[uint64(g.Leader)],
			Readable:      g.Readable,
			HighWatermark: int64(g.Applied),
		}
		if g.Failed != nil {
			line.Error = g.Failed.Error()
		}
		a.Groups = append(a.Groups, line)
	}

	for _, g := range st.Partitions {
		if only == "" || g.Topic == only {
			a.Groups = append(a.Groups, api.PartitionAnswer(g, names))
		}
	}

	a.Known = api.KnownPartitions(s.node.Topics(), st.Lost, names, only)
	a.Leaving = api.LeavingOf(s.node.Decommissions())
	return a, nil
}
