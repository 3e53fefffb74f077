package cli

import (
	"fmt"
	"io"
	"strings"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/admin/internal/api"
)

// printPlan says what a plan does, to the person who decides whether to do it.
func printPlan(out io.Writer, p *stele.RecoveryPlan) {
	line := func(format string, args ...any) { fmt.Fprintf(out, format+"\n", args...) }
	line("Recovery of cluster %q (%v) from recovery epoch %d to %d, plan %v", p.Cluster, p.ClusterID, p.From, p.To, p.ID)

	names := map[stele.NodeID]string{}
	var metadata string
	for _, n := range p.Nodes {
		names[n.Node] = n.Name
		if n.GoesOn {
			metadata = n.Name
		}
	}

	line("\nSurviving nodes:")
	for _, n := range p.Nodes {
		what := "with the metadata of " + metadata
		if n.GoesOn {
			what = "with its own metadata"
		}
		line("  %s (%v, at %s) %s; replicas set aside: %d", n.Name, n.Node, n.Addr, what, len(n.SetAside))
	}

	line("\nExcluded for good, because no directory was given. " +
		"If one is still readable, stop and add it: it may have data that the others lack")
	for _, m := range p.LeftBehind {
		line("  %s (%v, at %s)", m.Name, m.Node, m.Addr)
	}

	group := map[uint64]string{}
	for _, g := range p.Forced {
		group[uint64(g.Group)] = fmt.Sprintf("%s/%d", g.Topic, g.Partition)
	}

	var unsure, gone uint64
	line("\nContinuing from one replica:")
	for _, n := range p.Nodes {
		for _, f := range n.Forced {
			name, ok := group[uint64(f.Group)]
			if !ok {
				name = "metadata"
			}
			unsure += f.Unsure
			unknown := ""
			if f.Unsure > 0 {
				unknown = fmt.Sprintf("; %s kept but not known to be committed", api.Plural(f.Unsure, "entry is", "entries are"))
			}
			if f.Gone > 0 {
				gone += f.Gone
				unknown += fmt.Sprintf("; %s lost, but committed according to a node with damaged metadata",
					api.Plural(f.Gone, "entry is", "entries are"))
			}
			line("  %s: %v on %s, whose log ends with entry %d of term %d%s", name, f.Replica, n.Name, f.Last, f.LastTerm, unknown)
		}
	}
	if p.Kept > 0 {
		line("%s unchanged, with a surviving majority", api.Plural(p.Kept, "partition continues", "partitions continue"))
	}

	if len(p.Lost) == 0 {
		line("\nLost: none of the %s in the metadata", api.Plural(p.Partitions(), "partition", "partitions"))
	} else {
		line("\nLost, with all records: no replica is left. Copy the other partitions of their topics elsewhere, then delete them")
	}
	for _, g := range p.Lost {
		since := ""
		if g.Before {
			since = ", since an earlier recovery"
		}
		line("  %s/%d%s", g.Topic, g.Partition, since)
	}

	line("\nUnknown:")
	line("  records, topics and members that only the lost nodes had. They are gone, even if acknowledged, and cannot be listed")
	if gone > 0 {
		line("  the contents of the lost metadata (%s): recent topics, members and moves", api.Plural(gone, "entry", "entries"))
	}
	if unsure > 0 {
		line("  whether the kept entries that are not known to be committed were acknowledged (%s). They now count as committed",
			api.Plural(unsure, "entry", "entries"))
	}

	var join []string
	for _, n := range p.Nodes {
		join = append(join, n.Addr)
	}
	line("\nTo grow the cluster again, start nodes on empty directories, with new names or those of the lost nodes:\n"+
		"  node -name NAME -join %s -advertise ITS_ADDRESS -http ...", strings.Join(join, ","))
	line("Without -join, they join only if one of their -peers has survived. Otherwise they create a second, empty cluster.")
	line("\nKeep the excluded nodes off, so that they cannot contact the survivors. " +
		"Delete their directories only after you have checked the recovered cluster.\n")
}
