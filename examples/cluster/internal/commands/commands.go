// Package commands implements the cluster example's command line.
package commands

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"slices"
)

// console is what a command reads and writes.
type console struct {
	in       io.Reader
	out, err io.Writer
}

// command is one sub-command. It parses its arguments itself.
type command struct {
	name, args, about string
	run               func(ctx context.Context, args []string, io console) error
}

func commands() []command {
	return []command{
		{"node", "-name NAME [-peers ...]", "run one node of a cluster, until SIGTERM or Ctrl-C", runNode},
		{"join", "-name NAME -join ADDR,...", "the same as node, for one that joins a running cluster", runJoin},
		{"create", "-topic T [-partitions N]", "create a topic", runCreate},
		{"resize", "-topic T -partitions N | -replicas N", "add partitions or change the replica count", runResize},
		{"attach", "-topic T -child C [-delay D]", "copy new records to a child topic", runAttach},
		{"detach", "-topic T -child C", "stop copying to a child topic", runDetach},
		{"attachments", "-topic T", "list attachments with their lag", runAttachments},
		{"retain", "-topic T [-keep-age D] [-keep-bytes N]", "change what a topic keeps", runRetain},
		{"delete", "-topic T [-grace D]", "delete a topic", runDelete},
		{"undelete", "-topic T", "bring back a topic that was deleted with a grace", runUndelete},
		{"topics", "", "list the topics", runTopics},
		{"produce", "-topic T", "append the lines of standard input", runProduce},
		{"put", "-topic T -key K -value V|-delete", "append one keyed record, optionally at a given offset only", runPut},
		{"compact", "-topic T", "remove superseded records now", runCompact},
		{"trim", "-topic T -partition N -before X", "delete the records below an offset", runTrim},
		{"consume", "-topic T [-from X] [-follow]", "print records", runConsume},
		{"queue", "ACTION -topic T -name Q", "manage and consume work queues", runQueue},
		{"scan", "-topic T [-cursor C]", "print a whole topic, resumably", runScan},
		{"offsets", "-topic T", "print each partition's start and end", runOffsets},
		{"group", "consume|transform|list|describe|...", "use and manage consumer groups", runGroup},
		{"transact", "-record T[:KEY]=VALUE...", "write to several topics atomically", runTransact},
		{"accept", "-record T[:KEY]=VALUE...", "store records on one node, for delivery", runAccept},
		{"flush", "", "wait for the delivery of accepted records", runFlush},
		{"backup", "-out FILE [-since FILE]", "write a full or incremental backup", runBackup},
		{"restore", "FILE...", "create the topics of a backup", runRestore},
		{"status", "", "who leads what, and who is behind", runStatus},
		{"members", "", "who is in the cluster, and how it is", runMembers},
		{"decommission", "-name NAME [-plan|-wait|...]", "take a node out of the cluster", runDecommission},
		{"can-stop", "-name NAME", "say whether a node can stop now without an outage", runCanStop},
		{"promote", "-name NAME", "give a node its vote, or say why it has none yet", runPromote},
		{"transfer", "-to NAME [-topic T]", "have another node lead a partition, or the metadata", runTransfer},
		{"forget", "-replica N", "take out a replica of the metadata that no member is", runForget},
		{"inspect", "DIR...", "read the directories of stopped nodes, verify and compare them", runInspect},
		{"quarantine", "list|show|restore|reclaim|adopt ...", "what nodes have set aside: list, look, restore, give up", runQuarantine},
		{"recover", "-dirs DIR,... [-yes] | STEP ...", "make a cluster again whose majority is lost", runRecover},
	}
}

// runStep runs the step of a command that the first argument names.
func runStep(ctx context.Context, args []string, f *flags, want string, steps []command) error {
	for _, step := range steps {
		if len(args) > 0 && step.name == args[0] {
			return step.run(ctx, args[1:], f.io)
		}
	}
	if err := f.parse(args, true); err != nil {
		return err
	}
	return &usageError{"want " + want}
}

// Exit codes.
const (
	exitOK     = 0
	exitFailed = 1
	exitUsage  = 2
	exitUnread = 2 // of inspect
	exitGone   = 3 // of a node: it is no member any more
	exitFenced = 4 // of a node: a forced recovery left it behind
	exitApply  = 6 // of a node: the plan of a forced recovery has to be applied to its directory
	exitLocal  = 7 // of members: no leader was found, and it shows what one node knows
	exitBlocks = 5 // of decommission -plan and can-stop: something is in the way
)

// usageError is a command line that makes no sense. It was explained already if
// it has no text.
type usageError struct{ text string }

func (e *usageError) Error() string { return e.text }

// Run runs the command that args name and returns the exit code.
func Run(ctx context.Context, args []string, stdin io.Reader, stdout, stderr io.Writer) int {
	return run(ctx, args, console{stdin, stdout, stderr})
}

func run(ctx context.Context, args []string, io console) int {
	if len(args) == 0 || slices.Contains([]string{"-h", "-help", "--help", "help"}, args[0]) {
		usage(io.err)
		if len(args) == 0 {
			return exitUsage
		}
		return exitOK
	}
	all := commands()
	i := slices.IndexFunc(all, func(c command) bool { return c.name == args[0] })
	if i < 0 {
		fmt.Fprintf(io.err, "cluster: unknown command %q; `cluster -h` lists them\n", args[0])
		return exitUsage
	}
	err := all[i].run(ctx, args[1:], io)
	var wrong *usageError
	switch {
	case err == nil, errors.Is(err, flag.ErrHelp):
		return exitOK
	case errors.As(err, &wrong):
		fmt.Fprintf(io.err, "cluster %s: %s; `cluster %s -h` explains\n", args[0], wrong.text, args[0])
		return exitUsage
	}
	fmt.Fprintf(io.err, "cluster %s: %v\n", args[0], err)
	var unread *unreadError
	var coded *codeError
	switch {
	case errors.As(err, &unread):
		return exitUnread
	case errors.As(err, &coded):
		return coded.code
	}
	return exitFailed
}

func usage(w io.Writer) {
	fmt.Fprint(w, "Cluster runs one node of a replicated topic log per process, and talks to nodes.\n\nUsage:\n\n")
	for _, c := range commands() {
		fmt.Fprintf(w, "  cluster %-42s %s\n", c.name+" "+c.args, c.about)
	}
	fmt.Fprint(w, "\n`cluster COMMAND -h` explains the flags of a command.\n")
}
