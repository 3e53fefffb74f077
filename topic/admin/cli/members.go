package cli

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/command/cmdline"
	"github.com/stelelog/stele/internal/command/daemon"
	"github.com/stelelog/stele/topic/admin/internal/api"
	"github.com/stelelog/stele/topic/admin/internal/client"
)

const membersAbout = `
Members lists the nodes of the cluster. Its main columns are:

  ID        if a name appears twice, as after the loss of a disk, the higher ID is the newer node
  SEAT      a voter votes on the cluster's metadata, and a learner does not
  STATE     a killed node is shown as alive until it has been silent for 30 s, and then as dead
  HEARD     the time since the node's last recorded heartbeat
  REPLICAS  the node's partitions, including the internal ones of groups and transactions
  MOVES     the replicas that are moving to or from the node

Below the table, the command shows the next step of each decommission and what that step is
waiting for. Only the leaving node and the metadata leader know about the node's unfinished
requests, so ask one of them to see those. After a forced recovery, the command also shows
whether the recovery still protects data from deletion.

If the metadata has no leader within 10 s, or within -timeout if that is shorter, the
command shows one node's view, which may be stale, and exits with status 7.
`

func runMembers(ctx context.Context, args []string, io console) error {
	f := newFlags("members", membersAbout, io)
	asJSON := f.Bool("json", false, "print the JSON response of GET /members")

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
			err = cmdline.Exit(cmdline.ExitLocal, fmt.Sprintf("no leader of the metadata was found: this is what %s knows, and it may be old. %s",
				a.Local, daemon.NoLeaderHint))
		}
		return err
	})
}

// leaderPatience is how long a leader is looked for before a node is asked what it knows.
const leaderPatience = 10 * time.Second

// fetchMembers asks who is in the cluster, and where there is no leader the first node that
// answers what it knows by itself.
func fetchMembers(c *client.Client, ctx context.Context) (a api.ClusterAnswer, err error) {
	asks := c.Fork()
	asks.Timeout = min(c.Timeout, leaderPatience)
	err = asks.CallJSON(ctx, http.MethodGet, "/members", nil, nil, &a)
	if err != nil && !client.HasAnswered(err) && c.AwaitSlow(ctx) {
		err = asks.CallJSON(ctx, http.MethodGet, "/members", nil, nil, &a)
	}
	if err == nil || client.RemoteOutcome(err) == stele.OutcomeRefused {
		return a, err
	}
	for _, addr := range c.Addrs {
		bounded, cancel := c.WithPatience(ctx, patience)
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
		fmt.Fprintf(out, "As %s knows it, which may be old: no leader of the metadata was found\n\n", a.Local)
	}

	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "NAME\tID\tSEAT\tSTATE\tHEARD\tADDRESS\tREPLICAS\tMOVES")
	for _, m := range a.Members {
		fmt.Fprintf(w, "%s\t%d\t%s\t%s\t%s\t%s\t%d\t%s\n",
			m.Name, m.ID, memberSeat(&m, a.Leader), m.State, memberHeard(&m, now), m.Addr, m.Replicas, memberMoves(&m))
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
		fmt.Fprintf(out, "%s/%d is on its way to %s%s\n", m.Topic, m.Partition, m.To, instead)
	}

	for _, m := range a.Members {
		printLeaving((&api.LeavingInfo{Name: m.Name, Next: m.Next, Blocked: m.Blocked}), out)
	}
	for _, r := range a.Strays {
		fmt.Fprintf(out, "replica %d is in the metadata's group, but belongs to no member: forget -replica %d\n", r, r)
	}

	printRecovery(a, out)
	fmt.Fprintf(out, "cluster %s\n", a.ClusterID)
	return nil
}

// memberSeat is a member's seat for a person.
func memberSeat(m *api.MemberInfo, leader string) string {
	switch {
	case m.Seat == "voter" && m.Name == leader:
		return "voter, leads"
	case m.Observer:
		return m.Seat + ", observer"
	}
	return m.Seat
}

// memberHeard is how long ago a member was heard last, as far as two clocks tell. That is
// recorded every 5 s.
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
Decommission permanently removes a node from the cluster. The node's partitions move to
other nodes, it leaves the metadata's raft group, and its process exits with status 3. Its
data directory can never be used again, but a node with an empty directory can reuse its
name.

The command returns once the request is stored durably, and the cluster finishes the work by
itself. Add -wait to wait until the node has been removed.

The request is refused if it is blocked by something that only an operator can fix, and the
error says what to do. With -when-possible, the cluster accepts the request and waits for
the fix.

To remove a node that has failed, use -if-dead. Unlike -force, it refuses to remove a node
that is not marked dead, or to leave fewer than three voters, even with -when-possible.
A failed node is marked after about 30 s. With -wait, the command waits up to two minutes
for that mark.

-plan shows what would happen and changes nothing. It exits with status 5 if the
decommission would be refused with the same flags.
`

func runDecommission(ctx context.Context, args []string, con console) error {
	f := newFlags("decommission", decommissionAbout, con)
	name := f.String("name", "", "`name` of the node")
	force := f.Bool("force", false, "proceed even if fewer than three voters remain, and do not wait for a dead node")
	ifDead := f.Bool("if-dead", false, "remove the node only if it is marked dead and three voters remain")
	cancel := f.Bool("cancel", false, "cancel the decommission; the node stays, with the replicas that it still has")
	plan := f.Bool("plan", false, "show what would happen and what blocks it, and change nothing")
	whenPossible := f.Bool("when-possible", false, "start even if the decommission is blocked, and continue once it is possible")
	wait := f.Bool("wait", false, "wait until the node has been removed, however long that takes")
	f.destructive()

	return f.ask(args, func() string {
		switch {
		case *name == "":
			return "-name is missing"
		case *cancel && (*wait || *force || *ifDead || *whenPossible || *plan || f.isTrue("dry-run")):
			return "-cancel goes with no other flag"
		case *plan && *wait:
			return "-plan does nothing: it goes with -force, -if-dead and -when-possible alone"
		}
		return ""
	}, func(c *client.Client) error {
		path := "/members/" + url.PathEscape(*name) + "/decommission"
		var a api.DepartureAnswer
		if *cancel {
			if err := c.CallJSON(ctx, http.MethodDelete, path, nil, nil, &a); err != nil {
				return err
			}
			return f.show(a, "%s stays\n", a.Name)
		}

		q := url.Values{}
		if *force {
			q.Set("force", "true")
		}
		if *ifDead {
			q.Set("if-dead", "true")
		}
		if *plan {
			return f.planDecommission(ctx, c, path, q, *whenPossible)
		}

		if *ifDead && *wait && !f.isTrue("dry-run") {
			blocks := func() []api.BlockInfo {
				var plan api.PlanAnswer
				_ = c.CallJSON(ctx, http.MethodGet, path, maps.Clone(q), nil, &plan) // the request itself reports an error
				return plan.Blocked
			}
			if err := awaitDeadMark(ctx, con.err, *name, blocks); err != nil {
				return err
			}
		}

		if *whenPossible {
			q.Set("when-possible", "true")
		}
		var begun struct {
			api.DepartureAnswer
			api.WithEffect
		}
		if err := f.change(ctx, c, http.MethodPost, path, q, nil, &begun); err != nil {
			return err
		}
		if err := f.showAs(begun, func(w io.Writer) { printDeparture(&begun.DepartureAnswer, w) }); err != nil || !*wait {
			return err
		}
		return f.watchDecommission(ctx, c, begun.DepartureAnswer)
	})
}

// deadMarkWait bounds the wait for a member to be marked dead. Without a bound, a command with a
// mistyped name would remove a healthy member at its next outage.
const deadMarkWait = 2 * time.Minute

// awaitDeadMark waits while the blocks of a decommission say that its member is not marked dead. It
// fails only if ctx ends, and leaves any refusal to the request that follows.
func awaitDeadMark(ctx context.Context, notes io.Writer, name string, blocks func() []api.BlockInfo) error {
	mayClear := func() bool {
		all := blocks()
		has := func(code stele.BlockCode) bool {
			return slices.ContainsFunc(all, func(b api.BlockInfo) bool { return b.Code == code.String() })
		}
		return has(stele.BlockAlive) && !has(stele.BlockVoters) // the mark would not add a voter
	}
	if !mayClear() {
		return nil
	}

	fmt.Fprintf(notes, "waiting up to %v for %s to be marked dead\n", deadMarkWait, name)
	for began := time.Now(); time.Since(began) < deadMarkWait; {
		if clock.Sleep(ctx, 500*time.Millisecond, nil) != nil {
			return ctx.Err()
		}
		if !mayClear() {
			break
		}
	}
	return nil
}

// planDecommission shows what a decommission would do. It fails if the decommission would be refused.
func (f *flags) planDecommission(ctx context.Context, c *client.Client, path string, q url.Values, whenPossible bool) error {
	var a api.PlanAnswer
	if err := c.CallJSON(ctx, http.MethodGet, path, q, nil, &a); err != nil {
		return err
	}
	if err := f.showPlan(&a); err != nil {
		return err
	}

	refuses := func(b api.BlockInfo) bool {
		failsIfDead := q.Has("if-dead") && (b.Code == stele.BlockAlive.String() || b.Code == stele.BlockVoters.String())
		return !whenPossible || failsIfDead
	}
	if slices.ContainsFunc(a.Blocked, refuses) {
		return cmdline.Exit(cmdline.ExitBlocked, a.Name+" cannot leave as things are")
	}
	return nil
}

// watchDecommission prints the progress of a decommission until the node is no longer a member.
// The leaving node stops eventually, so the client skips nodes that do not respond.
func (f *flags) watchDecommission(ctx context.Context, c *client.Client, last api.DepartureAnswer) error {
	for {
		var a api.ClusterAnswer
		if err := c.CallJSON(ctx, http.MethodGet, "/members", nil, nil, &a); err != nil {
			return fmt.Errorf("the decommission goes on, and where it stands is not known: %w", err)
		}

		m, ok := memberByID(&a, last.ID)
		switch {
		case !ok:
			return f.show(api.DepartureAnswer{
				Name:      last.Name,
				ID:        last.ID,
				Departure: last.Departure,
				Done:      true,
			}, "%s is out\n", last.Name)
		case m.Departure == "":
			return fmt.Errorf("the decommission of %s was taken back", last.Name)
		case m.Departure != last.Departure || uint64(m.Replicas) != last.Replicas ||
			m.Next != last.Next || !slices.Equal(m.Blocked, last.Blocked):
			last.Departure = m.Departure
			last.Replicas = uint64(m.Replicas)
			last.Next = m.Next
			last.Blocked = m.Blocked
			if err := f.showDeparture(&last); err != nil {
				return err
			}
		}

		if clock.Sleep(ctx, 500*time.Millisecond, nil) != nil {
			return ctx.Err()
		}
	}
}

func (f *flags) showDeparture(a *api.DepartureAnswer) error {
	return f.showAs(a, func(w io.Writer) { printDeparture(a, w) })
}

func (f *flags) showPlan(a *api.PlanAnswer) error {
	return f.showAs(a, func(w io.Writer) { printDecommissionPlan(a, w) })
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

// printRecovery says of the newest recovery what it was, and what is held still.
func printRecovery(a *api.ClusterAnswer, out io.Writer) {
	if len(a.Recoveries) == 0 {
		return
	}
	r := a.Recoveries[len(a.Recoveries)-1]
	held := "nothing is held"
	if epoch := api.HeldBy(a.Recoveries); epoch != 0 {
		held = fmt.Sprintf("what was set aside is held: recover end-hold -epoch %d", epoch)
	}
	fmt.Fprintf(out, "recovery epoch %d, plan %s of %s: left behind %s; %s from one replica, %d lost; %s\n",
		r.Epoch, r.Plan, r.Planned.Format(time.RFC3339),
		api.Plural(len(r.LeftBehind), "node", "nodes"), api.Plural(r.Forced, "partition went on", "partitions went on"), r.Lost, held)
}
