package commands

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/examples/cluster/internal/api"
	"github.com/stelelog/stele/examples/cluster/internal/client"
	"github.com/stelelog/stele/internal/clock"
)

const membersAbout = `
Members lists the nodes of the cluster: each one's role in the metadata's raft group
(voter or learner), its last heartbeat, its number of replicas (including the
internal ones of groups and transactions), and the replicas moving to or from it. If
two members have one name, as after the loss of a disk, the higher ID is the newer.
A killed node counts as alive for 30 s.

Below the list it shows the next step of each decommission and any forced recovery.
A leaving node's backlog is known only to that node and to the metadata leader.

If no metadata leader is found within 10 s (or -timeout, if that is less), it shows
one node's view, which may be stale, and exits with status 7.
`

func runMembers(ctx context.Context, args []string, io console) error {
	f := newFlags("members", membersAbout, io)
	asJSON := f.Bool("json", false, "print JSON, as for GET /members")
	return f.ask(args, nothing, func(c *client.Client) error {
		if err := ofOneCluster(c, ctx); err != nil {
			return err
		}
		a, err := fetchMembers(c, ctx)
		switch {
		case err != nil:
			return err
		case *asJSON:
			err = writeIndented(io.out, a)
		default:
			err = printCluster(&a, io.out, time.Now())
		}
		if err == nil && a.Local != "" {
			err = &codeError{exitLocal, fmt.Sprintf("no leader of the metadata was found: this is the view of %s, which may be stale. %s", a.Local, unledHint)}
		}
		return err
	})
}

// unledHint is the advice for metadata without a leader.
const unledHint = "Start the nodes of a majority of the voters. If they are permanently lost, see `cluster recover -h`, and \"Forced recovery\" in docs/recovery.md"

// leaderPatience is how long to look for a leader before using one node's own view.
const leaderPatience = 10 * time.Second

// fetchMembers returns the members. Without a leader, it returns the view of the first node
// that responds.
func fetchMembers(c *client.Client, ctx context.Context) (a api.ClusterAnswer, err error) {
	asks := c.Fork()
	asks.Timeout = min(c.Timeout, leaderPatience)
	if err = asks.CallJSON(ctx, http.MethodGet, "/members", nil, nil, &a); err == nil || client.RemoteOutcome(err) == stele.OutcomeRefused {
		return a, err
	}
	for _, addr := range c.Addrs {
		bounded, cancel := context.WithTimeout(ctx, patience)
		var local api.ClusterAnswer
		failed := c.JSONFrom(bounded, addr, http.MethodGet, "/members", url.Values{"local": {"true"}}, nil, &local)
		cancel()
		if failed == nil && len(local.Members) > 0 {
			return local, nil
		}
	}
	return a, err
}

func printCluster(a *api.ClusterAnswer, out io.Writer, now time.Time) error {
	if a.Local != "" {
		fmt.Fprintf(out, "View of %s, which may be stale: no leader of the metadata was found\n\n", a.Local)
	}
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "NAME\tID\tSEAT\tSTATE\tHEARD\tADDRESS\tREPLICAS\tMOVES")
	for _, m := range a.Members {
		fmt.Fprintf(w, "%s\t%d\t%s\t%s\t%s\t%s\t%d\t%s\n", m.Name, m.ID, memberSeat(&m, a.Leader), m.State, memberHeard(&m, now), m.Addr, m.Replicas, memberMoves(&m))
	}
	if err := w.Flush(); err != nil {
		return err
	}
	for _, m := range a.Moves {
		if m.To == "" {
			fmt.Fprintf(out, "%s/%d drops its replica on %s\n", m.Topic, m.Partition, m.From)
			continue
		}
		instead := ""
		if m.From != "" {
			instead = ", instead of " + m.From
		}
		fmt.Fprintf(out, "%s/%d is moving to %s%s\n", m.Topic, m.Partition, m.To, instead)
	}
	for _, m := range a.Members {
		printLeaving((&api.LeavingInfo{Name: m.Name, Next: m.Next, Blocked: m.Blocked}), out)
	}
	for _, r := range a.Strays {
		fmt.Fprintf(out, "replica %d is in the metadata group but belongs to no member: forget -replica %d\n", r, r)
	}
	printRecovery(a, out)
	fmt.Fprintf(out, "cluster %s\n", a.ClusterID)
	return nil
}

// memberSeat describes a member's raft role.
func memberSeat(m *api.MemberInfo, leader string) string {
	switch {
	case m.Seat == "voter" && m.Name == leader:
		return "voter, leads"
	case m.Observer:
		return m.Seat + ", observer"
	}
	return m.Seat
}

// memberHeard returns the time since a member's last heartbeat, which is recorded every 5 s.
// Clock skew affects it.
func memberHeard(m *api.MemberInfo, now time.Time) string {
	if m.Heard.UnixMilli() <= 0 {
		return "-"
	}
	return max(now.Sub(m.Heard), 0).Truncate(time.Second).String() + " ago"
}

func memberMoves(m *api.MemberInfo) string {
	var parts []string
	if m.MovesIn > 0 {
		parts = append(parts, fmt.Sprintf("%d in", m.MovesIn))
	}
	if m.MovesOut > 0 {
		parts = append(parts, fmt.Sprintf("%d out", m.MovesOut))
	}
	return cmp.Or(strings.Join(parts, ", "), "-")
}

const decommissionAbout = `
Decommission removes a node from the cluster: its replicas move to the others, it
leaves the metadata's raft group, and its process exits with status 3. Its directory
can never rejoin, but its name can be reused with an empty one. The command returns
once the request is durable, and the cluster does the rest. -wait follows it to the
end. -plan only shows the steps and what blocks them, and exits with status 5 if
something does, unless -when-possible is given.

It is refused, with a remedy, while it is blocked by something that needs an
operator. With -when-possible it starts anyway, and waits.
`

func runDecommission(ctx context.Context, args []string, io console) error {
	f := newFlags("decommission", decommissionAbout, io)
	name := f.String("name", "", "`name` of the node")
	force := f.Bool("force", false, "proceed even if fewer than three voters remain, or the node is dead")
	cancel := f.Bool("cancel", false, "cancel the decommission; the node stays, with its remaining replicas")
	plan := f.Bool("plan", false, "only show the steps and what blocks them")
	whenPossible := f.Bool("when-possible", false, "start even if it is blocked, and continue when the block clears")
	wait := f.Bool("wait", false, "wait, without a time limit, until the node is removed")
	return f.ask(args, func() string {
		switch {
		case *name == "":
			return "-name is missing"
		case *cancel && (*wait || *force || *whenPossible || *plan):
			return "-cancel cannot be combined with other flags"
		case *plan && *wait:
			return "-plan can be combined only with -force and -when-possible"
		}
		return ""
	}, func(c *client.Client) error {
		path := "/members/" + url.PathEscape(*name) + "/decommission"
		var a api.DepartureAnswer
		if *cancel {
			if err := c.CallJSON(ctx, http.MethodDelete, path, nil, nil, &a); err != nil {
				return err
			}
			fmt.Fprintf(io.out, "%s stays\n", a.Name)
			return nil
		}
		q := url.Values{}
		if *force {
			q.Set("force", "true")
		}
		if *plan {
			var a api.PlanAnswer
			if err := c.CallJSON(ctx, http.MethodGet, path, q, nil, &a); err != nil {
				return err
			}
			printDecommissionPlan(&a, io.out)
			if len(a.Blocked) > 0 && !*whenPossible {
				return &codeError{exitBlocks, a.Name + " cannot leave: the decommission is blocked"}
			}
			return nil
		}
		if *whenPossible {
			q.Set("when-possible", "true")
		}
		if err := c.CallJSON(ctx, http.MethodPost, path, q, nil, &a); err != nil {
			return err
		}
		printDeparture(&a, io.out)
		if !*wait {
			return nil
		}
		return watchOut(c, ctx, a, io.out)
	})
}

// watchOut prints the progress of a decommission until the node is removed. It polls the nodes
// in turn, and skips those that fail, such as the one that is leaving.
func watchOut(c *client.Client, ctx context.Context, last api.DepartureAnswer, out io.Writer) error {
	for {
		var a api.ClusterAnswer
		if err := c.CallJSON(ctx, http.MethodGet, "/members", nil, nil, &a); err != nil {
			return fmt.Errorf("the decommission continues, but its progress is unknown: %w", err)
		}
		m, ok := memberByID(&a, last.ID)
		switch {
		case !ok:
			fmt.Fprintf(out, "%s is out\n", last.Name)
			return nil
		case m.Departure == "":
			return fmt.Errorf("the decommission of %s was canceled", last.Name)
		case m.Departure != last.Departure || uint64(m.Replicas) != last.Replicas || m.Next != last.Next || !slices.Equal(m.Blocked, last.Blocked):
			last.Departure, last.Replicas, last.Next, last.Blocked = m.Departure, uint64(m.Replicas), m.Next, m.Blocked
			printDeparture(&last, out)
		}
		if clock.Sleep(ctx, clock.System(), 500*time.Millisecond, nil) != nil {
			return ctx.Err()
		}
	}
}

func printDeparture(a *api.DepartureAnswer, out io.Writer) {
	fmt.Fprintf(out, "%s %s; partitions still to move: %d\n", a.Name, a.Departure, a.Replicas)
	if a.Next != "" {
		fmt.Fprintf(out, "%s next: %s\n", a.Name, a.Next)
	}
	for _, b := range a.Blocked {
		fmt.Fprintf(out, "%s waits: %s\n", a.Name, b.Reason)
	}
}

func printDecommissionPlan(a *api.PlanAnswer, out io.Writer) {
	fmt.Fprintf(out, "to take %s out:\n", a.Name)
	for i, step := range a.Steps {
		fmt.Fprintf(out, "%3d  %s\n", i+1, step)
	}
	for _, m := range a.Moves {
		if m.To == "" {
			fmt.Fprintf(out, "%s/%d drops its replica on %s\n", m.Topic, m.Partition, m.From)
			continue
		}
		fmt.Fprintf(out, "%s/%d goes to %s\n", m.Topic, m.Partition, m.To)
	}
	for _, b := range a.Blocked {
		fmt.Fprintf(out, "in the way: %s\n", b.Reason)
	}
}

func memberByID(a *api.ClusterAnswer, id uint64) (api.MemberInfo, bool) {
	for _, m := range a.Members {
		if m.ID == id {
			return m, true
		}
	}
	return api.MemberInfo{}, false
}

// printRecovery describes the newest recovery and whether it still keeps data.
func printRecovery(a *api.ClusterAnswer, out io.Writer) {
	if len(a.Recoveries) == 0 {
		return
	}
	r := a.Recoveries[len(a.Recoveries)-1]
	held := "nothing is held"
	if epoch := api.HeldBy(a.Recoveries); epoch != 0 {
		held = fmt.Sprintf("detached data is held: recover end-hold -epoch %d", epoch)
	}
	fmt.Fprintf(out, "recovery epoch %d, plan %s of %s: left behind %s; %s from one replica, %d lost; %s\n", r.Epoch, r.Plan, r.Planned.Format(time.RFC3339),
		api.Plural(len(r.LeftBehind), "node", "nodes"), api.Plural(r.Forced, "partition continued", "partitions continued"), r.Lost, held)
}
