package commands

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"text/tabwriter"
	"time"

	"github.com/stelelog/stele/examples/cluster/internal/api"
	"github.com/stelelog/stele/examples/cluster/internal/client"
)

const statusAbout = `
Status queries the given nodes, and those that they name, and shows each group's
leader and how many records each replica is behind. The metadata is a group like
each partition. A partition is unreachable if no responding node has a replica, and
lost if a forced recovery left none. In a busy cluster, the numbers are from
slightly different moments. If the nodes belong to different clusters, it lists them
by cluster and exits with status 1.
`

// patience is how long one node may take to return its status.
const patience = 2 * time.Second

func runStatus(ctx context.Context, args []string, io console) error {
	f := newFlags("status", statusAbout, io)
	topic := f.String("topic", "", "show the partitions of this `topic` only")
	return f.ask(args, nothing, func(c *client.Client) error {
		v := view{client: c, topic: *topic, nodes: map[string]*nodeView{}}
		if err := v.ask(ctx); err != nil {
			return err
		}
		if err := v.mixed(); err != nil {
			return err
		}
		return v.print(io.out)
	})
}

// nodeView is a node's status, or the error from requesting it.
type nodeView struct {
	api.StatusAnswer
	http string
	err  error
}

// view is the cluster as its nodes describe it.
type view struct {
	client *client.Client
	topic  string
	nodes  map[string]*nodeView // by HTTP address
}

// ask queries all nodes with known addresses, until no new ones appear. If none responds, it
// returns the first error.
func (v *view) ask(ctx context.Context) error {
	var first error
	answered := false
	for unknown := v.client.Addrs; len(unknown) > 0; {
		fresh := v.askAll(ctx, unknown)
		unknown = nil
		for _, n := range fresh {
			if n.err != nil {
				first = cmp.Or(first, n.err)
				continue
			}
			answered = true
			for _, m := range n.Members {
				if m.HTTP != "" && v.nodes[m.HTTP] == nil && !slices.Contains(unknown, m.HTTP) {
					unknown = append(unknown, m.HTTP)
				}
			}
		}
	}
	if !answered {
		return first
	}
	return nil
}

// askAll queries nodes concurrently.
func (v *view) askAll(ctx context.Context, addrs []string) []*nodeView {
	ctx, cancel := context.WithTimeout(ctx, min(patience, v.client.Timeout))
	defer cancel()
	fresh := make([]*nodeView, len(addrs))
	var wg sync.WaitGroup
	for i, addr := range addrs {
		n := &nodeView{http: addr}
		fresh[i], v.nodes[addr] = n, n
		wg.Go(func() {
			n.err = v.client.JSONFrom(ctx, addr, http.MethodGet, "/status", url.Values{"topic": {v.topic}}, nil, &n.StatusAnswer)
		})
	}
	wg.Wait()
	return fresh
}

// ofOneCluster returns an error if the nodes that respond belong to different clusters.
func ofOneCluster(c *client.Client, ctx context.Context) error {
	if len(c.Addrs) < 2 {
		return nil
	}
	v := view{client: c, nodes: map[string]*nodeView{}}
	v.askAll(ctx, c.Addrs)
	return v.mixed()
}

// clusterView is a set of nodes of one cluster.
type clusterView struct {
	id    string
	plans map[uint64]string // of its forced recoveries, by epoch
	nodes []string
}

// has reports whether a node may belong to the cluster. A node that knows fewer recoveries only
// lags, but an epoch has exactly one plan.
func (c *clusterView) has(n *nodeView) bool {
	for _, r := range n.Recoveries {
		if plan, ok := c.plans[r.Epoch]; ok && plan != r.Plan {
			return false
		}
	}
	return c.id == n.ClusterID
}

func (c *clusterView) String() string {
	text := "cluster " + c.id
	if len(c.plans) > 0 {
		newest := slices.Max(slices.Collect(maps.Keys(c.plans)))
		text += fmt.Sprintf(", recovered to epoch %d by plan %s", newest, c.plans[newest])
	}
	return text + ": " + strings.Join(c.nodes, ", ")
}

// mixed returns an error that lists the responding nodes by cluster, if there are several.
// After a forced recovery, two clusters may have the same ID but different plans.
func (v *view) mixed() error {
	var all []*clusterView
	for _, addr := range slices.Sorted(maps.Keys(v.nodes)) {
		n := v.nodes[addr]
		if n.err != nil || n.ID == 0 {
			continue // it did not respond, or is not in a cluster yet
		}
		i := slices.IndexFunc(all, func(c *clusterView) bool { return c.has(n) })
		if i < 0 {
			i, all = len(all), append(all, &clusterView{id: n.ClusterID, plans: map[uint64]string{}})
		}
		for _, r := range n.Recoveries {
			all[i].plans[r.Epoch] = r.Plan
		}
		all[i].nodes = append(all[i].nodes, fmt.Sprintf("%s (%s)", n.Name, n.http))
	}
	if len(all) < 2 {
		return nil
	}
	text := fmt.Sprintf("these nodes are of %d clusters. Either the addresses are wrong or one cluster must be abandoned: query the nodes of only one", len(all))
	for _, c := range all {
		text += "\n  " + c.String()
	}
	return errors.New(text)
}

// names returns the sorted names of all nodes that any node lists.
func (v *view) names() []string {
	all := map[string]bool{}
	for _, n := range v.nodes {
		if n.err == nil {
			all[n.Name] = true
		}
		for _, m := range n.Members {
			all[m.Name] = true
		}
	}
	return slices.Sorted(maps.Keys(all))
}

// node returns the status of the named node, or nil.
func (v *view) node(name string) *nodeView {
	for _, n := range v.nodes {
		if n.err == nil && n.Name == name {
			return n
		}
	}
	return nil
}

// silence returns why a node's status is unknown.
func (v *view) silence(name string) string {
	for _, n := range v.nodes {
		for _, m := range n.Members {
			if m.Name == name && v.nodes[m.HTTP] != nil {
				return v.nodes[m.HTTP].err.Error()
			}
		}
	}
	return "its HTTP address is not known: give it in -http"
}

func (v *view) print(out io.Writer) error {
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "NODE\tLEADS\tGROUPS\tHTTP\tREADINESS")
	for _, name := range v.names() {
		n := v.node(name)
		if n == nil {
			fmt.Fprintf(w, "%s\t\t\t\t%s\n", name, v.silence(name))
			continue
		}
		leads := 0
		for _, g := range n.Groups {
			if isLeader(g.Role) {
				leads++
			}
		}
		fmt.Fprintf(w, "%s\t%d\t%d\t%s\t%s\n", name, leads, len(n.Groups), n.http, strings.TrimSuffix(string(n.Code)+": "+n.Reason, ": "))
	}
	if err := w.Flush(); err != nil {
		return err
	}
	return v.printGroups(out)
}

// groupView is a raft group with each node's report on its replica.
type groupView struct {
	topic     string
	partition uint32
	leader    string // of the highest known term; empty if none
	term      uint64
	start     int64 // highest start offset that any replica reports
	watermark int64
	on        map[string]api.GroupAnswer // by the node's name
	known     api.PartitionInfo          // the partition's placement, from the responding nodes
}

// led returns the leader, or why none is known.
func (g *groupView) led() string {
	switch {
	case g.known.Lost:
		return "lost"
	case len(g.on) == 0:
		return "unreachable"
	}
	return cmp.Or(g.leader, "none")
}

// note returns advice for a group without a leader, or "".
func (g *groupView) note() string {
	switch led := g.led(); {
	case led == "lost":
		return "is lost: a forced recovery left no replica of it; copy the other partitions of its topic elsewhere, then delete it"
	case led == "unreachable":
		return "is unreachable: it is on " + strings.Join(g.known.On, ", ") + ", and none of them answers; start their nodes, or if they are permanently lost, see `cluster recover -h`"
	case led == "none" && g.topic == "":
		return "has no leader: nothing of the cluster can be changed. " + unledHint
	case led == "none":
		return "has no leader: it needs a majority of its replicas; start their nodes, or if they are permanently lost, see `cluster recover -h`"
	}
	return ""
}

// newest returns the status of the node with the newest metadata.
func (v *view) newest() (a api.StatusAnswer) {
	newest := int64(-1)
	for _, n := range v.nodes {
		if len(n.Groups) > 0 && n.Groups[0].Topic == "" && n.Groups[0].HighWatermark > newest {
			newest, a = n.Groups[0].HighWatermark, n.StatusAnswer
		}
	}
	return a
}

func (v *view) groups() []*groupView {
	all := map[uint64]*groupView{}
	for _, n := range v.nodes {
		for _, g := range n.Groups {
			gv := all[g.Group]
			if gv == nil {
				gv = &groupView{topic: g.Topic, partition: g.Partition, on: map[string]api.GroupAnswer{}}
				all[g.Group] = gv
			}
			gv.on[n.Name] = g
			if g.Term > gv.term || g.Term == gv.term && gv.leader == "" {
				gv.term, gv.leader = g.Term, g.Leader
			}
			gv.start = max(gv.start, g.Start)
			gv.watermark = max(gv.watermark, g.HighWatermark)
		}
	}
	for _, p := range v.newest().Known {
		gv := all[p.Group]
		if gv == nil {
			gv = &groupView{topic: p.Topic, partition: p.Partition, on: map[string]api.GroupAnswer{}}
			all[p.Group] = gv
		}
		gv.known = p
	}
	return slices.SortedFunc(maps.Values(all), func(a, b *groupView) int {
		return cmp.Or(cmp.Compare(a.topic, b.topic), cmp.Compare(a.partition, b.partition))
	})
}

func (v *view) printGroups(out io.Writer) error {
	groups, names := v.groups(), v.names()
	if len(groups) == 0 {
		return nil // no cluster yet; the nodes' readiness gives the reason
	}
	if id := v.newest().ClusterID; id != "" {
		fmt.Fprintf(out, "cluster %s\n", id)
	}
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintf(w, "\nGROUP\tLEADER\tTERM\tSTART\tEND\t%s\n", strings.Join(names, "\t"))
	var notes []string
	for _, g := range groups {
		name := "metadata"
		if g.topic != "" {
			name = fmt.Sprintf("%s/%d", g.topic, g.partition)
		}
		fmt.Fprintf(w, "%s\t%s\t%d\t%d\t%d", name, g.led(), g.term, g.start, g.watermark)
		if why := g.note(); why != "" {
			notes = append(notes, name+" "+why)
		}
		for _, node := range names {
			fmt.Fprintf(w, "\t%s", v.cell(g, node))
			if r := g.on[node]; r.Error != "" {
				notes = append(notes, fmt.Sprintf("%s on %s: %s", name, node, r.Error))
			} else if r.Waits != "" {
				notes = append(notes, fmt.Sprintf("%s on %s: nothing is removed: %s", name, node, r.Waits))
			}
		}
		fmt.Fprintln(w)
	}
	if err := w.Flush(); err != nil {
		return err
	}
	for _, n := range notes {
		fmt.Fprintln(out, n)
	}
	for _, l := range v.newest().Leaving {
		printLeaving(&l, out)
	}
	return nil
}

// cell describes the role and lag of a node's replica.
func (v *view) cell(g *groupView, node string) string {
	r, ok := g.on[node]
	behind := g.watermark - r.HighWatermark
	if r.Role == "observer" { // to a user, an observer is a node that never votes
		r.Role = "learner"
	}
	switch {
	case v.node(node) == nil && (len(g.known.On) == 0 || slices.Contains(g.known.On, node)):
		return "?"
	case !ok:
		return "-"
	case r.Error != "":
		return "failed"
	case !r.Readable && isLeader(r.Role):
		return "leader, starting"
	case isLeader(r.Role):
		return "leader"
	case !r.Readable:
		return r.Role + ", catching up"
	case behind > 0:
		return fmt.Sprintf("%s, %d behind", r.Role, behind)
	}
	return r.Role
}

// isLeader reports whether a role's name is that of a leader.
func isLeader(role string) bool { return strings.HasPrefix(role, "leader-") }

// printLeaving prints the next step of a decommission and what blocks it.
func printLeaving(l *api.LeavingInfo, out io.Writer) {
	if l.Next != "" {
		fmt.Fprintf(out, "%s leaves; next: %s\n", l.Name, l.Next)
	}
	for _, b := range l.Blocked {
		fmt.Fprintf(out, "%s waits to leave: %s\n", l.Name, b.Reason)
	}
}
