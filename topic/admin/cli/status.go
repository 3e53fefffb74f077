package cli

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

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/command/daemon"
	"github.com/stelelog/stele/topic/admin/internal/api"
	"github.com/stelelog/stele/topic/admin/internal/client"
)

const statusAbout = `
Status shows the leader of the metadata and of each partition, and how many records each
replica is behind. It asks the nodes in -http and the other nodes that they know. The nodes
respond at slightly different times, so the numbers of a busy cluster may not match exactly.

A partition is "unreachable" if no responding node has a replica of it, and "lost" if no
replica survived a forced recovery. If the nodes belong to different clusters, the command
shows each node's cluster and exits with status 1.
`

// patience is how long one node may take to answer about itself.
const patience = 2 * time.Second

func runStatus(ctx context.Context, args []string, io console) error {
	f := newFlags("status", statusAbout, io)
	topic := f.String("topic", "", "show the partitions of this `topic` only")

	return f.ask(args, nothing, func(c *client.Client) error {
		v := view{io: io, client: c, topic: *topic, nodes: map[string]*nodeView{}}
		if err := v.ask(ctx); err != nil {
			return err
		}
		if err := v.mixed(); err != nil {
			return err
		}

		v.askPrograms(ctx)
		if f.json() {
			return writeLine(io.out, v.reports())
		}
		return v.print(io.out)
	})
}

// A report is a nodeView for -json.
type report struct {
	HTTP  string `json:"http"`
	Error string `json:"error,omitempty"`
	*api.StatusAnswer
}

func (v *view) reports() (all []report) {
	for _, addr := range slices.Sorted(maps.Keys(v.nodes)) {
		if n := v.nodes[addr]; n.err != nil {
			all = append(all, report{HTTP: addr, Error: n.err.Error()})
		} else {
			all = append(all, report{HTTP: addr, StatusAnswer: &n.StatusAnswer})
		}
	}
	return all
}

// nodeView is what a node says of itself, or why it says nothing.
type nodeView struct {
	api.StatusAnswer
	http string
	err  error
}

// view is the cluster as its nodes describe it.
type view struct {
	io     console
	client *client.Client
	topic  string
	nodes  map[string]*nodeView // by HTTP address
}

// ask asks all nodes whose addresses are known, until no new ones turn up. The
// error is that of the first one, if none answers.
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

// askAll asks nodes at the same time. If no node has answered so far, it asks once more in case all are slow to reach.
func (v *view) askAll(ctx context.Context, addrs []string) []*nodeView {
	fresh := v.askOnce(ctx, addrs)
	answered := slices.ContainsFunc(slices.Collect(maps.Values(v.nodes)), func(n *nodeView) bool {
		return n.err == nil || client.HasAnswered(n.err)
	})
	if answered || !v.client.AwaitSlow(ctx) {
		return fresh
	}
	return v.askOnce(ctx, addrs)
}

func (v *view) askOnce(ctx context.Context, addrs []string) []*nodeView {
	fresh := make([]*nodeView, len(addrs))
	var wg sync.WaitGroup
	for i, addr := range addrs {
		n := &nodeView{http: addr}
		fresh[i] = n
		v.nodes[addr] = n
		wg.Go(func() {
			ctx, cancel := v.client.WithPatience(ctx, patience)
			defer cancel()
			n.err = v.client.JSONFrom(ctx, addr, http.MethodGet, "/status", url.Values{"topic": {v.topic}}, nil, &n.StatusAnswer)
		})
	}
	wg.Wait()
	return fresh
}

// askPrograms replaces the readiness of each ready node with that of its program, which may still be
// restoring or starting. Only the probe knows that.
func (v *view) askPrograms(ctx context.Context) {
	ctx, cancel := v.client.WithPatience(ctx, patience)
	defer cancel()
	var wg sync.WaitGroup
	for addr, n := range v.nodes {
		if n.err == nil && n.Code == stele.Ready {
			wg.Go(func() {
				if code, reason := v.client.Unready(ctx, addr); code != "" {
					n.Code = code
					n.Reason = reason
				}
			})
		}
	}
	wg.Wait()
}

// ofOneCluster refuses addresses of nodes that are of several clusters. Who does not
// answer is none of them.
func ofOneCluster(c *client.Client, ctx context.Context) error {
	if len(c.Addrs) < 2 {
		return nil
	}
	v := view{client: c, nodes: map[string]*nodeView{}}
	v.askAll(ctx, c.Addrs)
	return v.mixed()
}

// clusterView is some nodes that are of one cluster.
type clusterView struct {
	id    string
	plans map[uint64]string // of its forced recoveries, by epoch
	nodes []string
}

// has reports whether a node may be of the cluster: who knows of fewer recoveries only
// lags, but one epoch was begun by one plan.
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

// mixed says that the nodes that answered are of several clusters, and which of which.
// After a forced recovery two clusters may have one id, and each its own plan.
func (v *view) mixed() error {
	var all []*clusterView
	for _, addr := range slices.Sorted(maps.Keys(v.nodes)) {
		n := v.nodes[addr]
		if n.err != nil || n.ID == 0 {
			continue // it says nothing, or is in none yet
		}

		i := slices.IndexFunc(all, func(c *clusterView) bool { return c.has(n) })
		if i < 0 {
			i = len(all)
			all = append(all, &clusterView{id: n.ClusterID, plans: map[uint64]string{}})
		}
		for _, r := range n.Recoveries {
			all[i].plans[r.Epoch] = r.Plan
		}
		all[i].nodes = append(all[i].nodes, fmt.Sprintf("%s (%s)", n.Name, n.http))
	}

	if len(all) < 2 {
		return nil
	}
	text := fmt.Sprintf("these nodes are of %d clusters. "+
		"One has to be given up, or the addresses are not what was meant: ask the nodes of one alone", len(all))
	for _, c := range all {
		text += "\n  " + c.String()
	}
	return errors.New(text)
}

// names are the nodes' names: of all that are listed anywhere, in order.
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

// node is what the node of a name says, or nil.
func (v *view) node(name string) *nodeView {
	for _, n := range v.nodes {
		if n.err == nil && n.Name == name {
			return n
		}
	}
	return nil
}

// silence is why nothing is known of a node.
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
		readiness := strings.TrimSuffix(string(n.Code)+": "+v.io.named(n.Reason), ": ")
		fmt.Fprintf(w, "%s\t%d\t%d\t%s\t%s\n", name, leads, len(n.Groups), n.http, readiness)
	}

	if err := w.Flush(); err != nil {
		return err
	}
	return v.printGroups(out)
}

// groupView is a group with what each node says of its replica.
type groupView struct {
	topic     string
	partition uint32
	leader    string // of the highest term that anybody knows; empty: none
	term      uint64
	start     int64 // highest that anybody says: what is below is gone
	watermark int64
	on        map[string]api.GroupAnswer // by the node's name
	known     api.PartitionInfo          // of a partition, as the nodes that answer know it
}

// led names the leader, or says why none is known.
func (g *groupView) led() string {
	switch {
	case g.known.Lost:
		return "lost"
	case len(g.on) == 0:
		return "unreachable"
	}
	return cmp.Or(g.leader, "none")
}

// note says what helps a partition without a leader, "" if it has one.
func (g *groupView) note() string {
	switch led := g.led(); {
	case led == "lost":
		return "is lost: a forced recovery left no replica of it; copy the other partitions of its topic elsewhere, then delete it"
	case led == "unreachable":
		return "is unreachable: it is on " + strings.Join(g.known.On, ", ") +
			", and none of them answers; start their nodes, or if they are lost for good see `{cli} recover -h`"
	case led == "none" && g.topic == "":
		return "has no leader: nothing of the cluster can be changed. " + daemon.NoLeaderHint
	case led == "none":
		return "has no leader: it needs a majority of its replicas; start their nodes, or if they are lost for good see `{cli} recover -h`"
	}
	return ""
}

// newest is what the node says whose metadata are newest.
func (v *view) newest() (a api.StatusAnswer) {
	newest := int64(-1)
	for _, n := range v.nodes {
		if len(n.Groups) > 0 && n.Groups[0].Topic == "" && n.Groups[0].HighWatermark > newest {
			newest = n.Groups[0].HighWatermark
			a = n.StatusAnswer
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
			if g.Term > gv.term || (g.Term == gv.term && gv.leader == "") {
				gv.term = g.Term
				gv.leader = g.Leader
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
	groups := v.groups()
	names := v.names()
	if len(groups) == 0 {
		return nil // no cluster yet; the nodes' readiness said why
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
			notes = append(notes, name+" "+v.io.named(why))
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

// cell is what a node's replica does, and how far it is behind.
func (v *view) cell(g *groupView, node string) string {
	r, ok := g.on[node]
	behind := g.watermark - r.HighWatermark
	if r.Role == "observer" { // raft's word; to a user that is a node that never votes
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

// isLeader reads a role that travelled as a word.
func isLeader(role string) bool { return strings.HasPrefix(role, "leader-") }

// printLeaving says of a member that it leaves, and for what that waits.
func printLeaving(l *api.LeavingInfo, out io.Writer) {
	if l.Next != "" {
		fmt.Fprintf(out, "%s leaves; next: %s\n", l.Name, l.Next)
	}
	for _, b := range l.Blocked {
		fmt.Fprintf(out, "%s waits to leave: %s\n", l.Name, b.Reason)
	}
}
