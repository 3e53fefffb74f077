package cli

import (
	"fmt"
	"slices"
	"strings"
)

// helpWidth is the number of columns that help may use.
const helpWidth = 100

// A commandGroup lists the commands for one task.
type commandGroup struct {
	title string
	names []string
}

// commandGroups has every command once. The everyday tasks come first.
var commandGroups = []commandGroup{
	{"Check a cluster", []string{"health", "status", "members", "partitions", "groups", "queues"}},
	{"Manage topics", []string{"topics", "create", "settings", "configure", "retain", "resize", "offsets", "trim", "compact", "delete", "undelete"}},
	{"Write and read records", []string{"produce", "consume", "records", "scan", "put", "transact", "accept", "flush"}},
	{"Manage consumers, jobs and stores", []string{"group", "queue", "recurring", "schedule", "stores", "kv", "lease"}},
	{"Copy records between topics", []string{"attach", "attachments", "delay", "detach", "mirror"}},
	{"Run, add and remove nodes", []string{"node", "join", "init", "can-stop", "decommission", "move", "transfer", "promote"}},
	{"Back up and restore", []string{"backup", "restore", "archive"}},
	{"Secure a cluster", []string{"cert", "rules", "metrics-token"}},
	{"Recover from data loss", []string{"inspect", "recover", "quarantine", "forget"}},
	{"Other commands", []string{"version", "completion"}},
}

// commands returns the group's commands, in its order.
func (g commandGroup) commands() []command {
	own := slices.DeleteFunc(commands(), func(c command) bool { return !slices.Contains(g.names, c.name) })
	slices.SortFunc(own, func(a, b command) int { return slices.Index(g.names, a.name) - slices.Index(g.names, b.name) })
	return own
}

// usage prints the list of commands.
func usage(io console) {
	fmt.Fprintf(io.err, "%s operates a Stele cluster through the admin API of its nodes, or runs a node.\n", io.name)
	fmt.Fprintf(io.err, "\nUsage: %s COMMAND [flags]\n", io.name)

	for _, g := range commandGroups {
		fmt.Fprintf(io.err, "\n%s:\n", g.title)
		for _, c := range g.commands() {
			fmt.Fprintf(io.err, "  %-14s%s\n", c.name, c.about)
		}
	}

	fmt.Fprintf(io.err, "\n`%s COMMAND -h` explains a command and its flags.\n", io.name)
}

// synopsis lists the steps of a command, each with its arguments and its purpose.
func synopsis(prefix string, steps []command) string {
	var text strings.Builder
	for _, c := range steps {
		fmt.Fprintf(&text, "  %s %s\n      %s\n", prefix, strings.TrimSpace(c.name+" "+c.args), c.about)
	}
	return text.String()
}

// wrapHelp breaks the lines that are wider than helpWidth, and keeps their indentation.
func wrapHelp(text string) string {
	var lines []string
	for line := range strings.SplitSeq(text, "\n") {
		rest := strings.TrimLeft(line, " \t")
		indent := line[:len(line)-len(rest)]
		room := helpWidth - len(strings.Replace(indent, "\t", "    ", 1)) // package flag's tab goes from column 4 to 8

		for len(rest) > room {
			at := lastBreak(rest, room)
			if at < 0 {
				break // a long value stays whole, so that it can be copied
			}
			lines = append(lines, indent+rest[:at])
			rest = rest[at+1:]
		}
		lines = append(lines, indent+rest)
	}
	return strings.Join(lines, "\n")
}

// lastBreak returns the index of the last space up to limit at which a longer line may be broken, or -1.
// It keeps " (default VALUE)" on one line, as package flag prints it, for programs that look for it.
func lastBreak(line string, limit int) int {
	for i := limit; i > 0; i-- {
		inDefault := strings.HasPrefix(line[i:], " (default ") || strings.HasSuffix(line[:i], "(default")
		if line[i] == ' ' && !inDefault {
			return i
		}
	}
	return -1
}
