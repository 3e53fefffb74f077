package server

import (
	"net/http"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/admin/internal/api"
)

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
			at[m.Name], all = i, append(all, api.MemberAnswer{})
		}
		all[i] = api.MemberAnswer{Name: m.Name, Addr: m.Addr, HTTP: web[m.Name]} // of several lives of a name the newest
	}
	return all
}

func (s *Server) status(w http.ResponseWriter, r *http.Request) error {
	p := newParams(r, "topic")
	if p.err != nil {
		return p.err
	}
	st := s.node.Status()
	names := map[stele.NodeID]string{}
	replicas := map[uint64]string{} // of the metadata
	members := s.node.Members()
	for _, m := range members {
		names[m.Node] = m.Name
		replicas[uint64(m.Replica)] = m.Name
	}
	a := api.StatusAnswer{
		Name: st.Name, Addr: st.Addr, ID: uint64(st.Node), Cluster: s.cluster, ClusterID: st.ClusterID.String(),
		Code: st.Readiness.Code, Reason: st.Readiness.Reason, Members: s.config.members(members), Groups: []api.GroupAnswer{},
	}
	a.Recoveries = api.RecoveriesOf(st.Recoveries)
	only := p.values.Get("topic")
	if g := st.Metadata; g.Group != 0 {
		line := api.GroupAnswer{
			Group: uint64(g.Group), Replica: uint64(g.Replica), Role: g.Role.String(), Term: uint64(g.Term),
			Leader: replicas[uint64(g.Leader)], Readable: g.Readable, HighWatermark: int64(g.Applied),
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
	writeJSON(w, http.StatusOK, a)
	return nil
}
