package cli

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/command/cmdline"
	"github.com/stelelog/stele/internal/command/daemon"
	"github.com/stelelog/stele/internal/permit"
	"github.com/stelelog/stele/topic/auth"
)

const rulesAbout = `
Rules tests a file of access rules, reading it as a node would. It needs no running cluster.

  {cli} rules check -rules-file FILE
  {cli} rules can -rules-file FILE -user mailer -operation read -topic emails -queue sender

"check" lists the rules that are invalid or can never match, and exits with status 1 if
there are any. "can" prints a rule that allows the operation, or exits with status 1 if no
rule does. If you name no topic, group, store or producer, "can" asks about the whole
cluster.
`

func runRules(ctx context.Context, args []string, io console) error {
	steps := []command{{name: "check", run: runRulesCheck}, {name: "can", run: runRulesCan}}
	return runStep(ctx, args, newFlags("rules", rulesAbout, io), "check or can", steps)
}

// parseRulesFlags adds the flags of both steps, parses args and reads the file.
func parseRulesFlags(f *flags, args []string) (text string, _ *auth.Rules, _ error) {
	file := cmdline.FileFlag(f.FlagSet, "rules-file", "`file` with the rules")
	f.BoolVar(f.io.json, "json", false, "print JSON")
	if err := f.parse(args, false); err != nil {
		return "", nil, err
	}
	if !file.Given() {
		return "", nil, cmdline.Usagef("-rules-file is missing")
	}
	return daemon.ReadRules(file)
}

type ruleMistake struct {
	Line    int    `json:"line"`
	Value   string `json:"value"`
	Want    string `json:"want"`
	Invalid bool   `json:"invalid,omitempty"` // a node does not load the file
}

func runRulesCheck(_ context.Context, args []string, io console) error {
	f := newFlags("rules check", rulesAbout, io)
	_, rules, err := parseRulesFlags(f, args)

	found := rules.Mistakes()
	verdict := "the file loads, but has rules that match nothing"
	invalid, isInvalid := errors.AsType[*auth.RuleError](err)
	if isInvalid {
		found = []*auth.RuleError{invalid}
		verdict = "the file is invalid, so a node does not load it"
	} else if err != nil {
		return err
	}

	mistakes := []ruleMistake{}
	var text strings.Builder
	for _, m := range found {
		mistakes = append(mistakes, ruleMistake{m.Line, m.Value, m.Allowed, isInvalid})
		fmt.Fprintf(&text, "line %d has %.80q: want %s\n", m.Line, m.Value, m.Allowed)
	}

	if len(found) == 0 {
		return f.show(mistakes, "no mistakes\n")
	}
	if err := f.show(mistakes, "%s", &text); err != nil {
		return err
	}
	return cmdline.Exit(cmdline.ExitFailed, verdict)
}

type ruleAnswer struct {
	Allowed bool   `json:"allowed"`
	Line    int    `json:"line,omitempty"`
	Rule    string `json:"rule,omitempty"`
}

func runRulesCan(_ context.Context, args []string, io console) error {
	f := newFlags("rules can", rulesAbout, io)
	var asked auth.Access
	f.StringVar(&asked.User, "user", "", "`name` of the user; empty for a Kafka client that does not log in")
	f.StringVar((*string)(&asked.Operation), "operation", "", "`operation`: "+strings.Join(ruleOperations, ", "))
	f.StringVar(&asked.Topic, "topic", "", "`name` of a topic")
	f.StringVar(&asked.Queue, "queue", "", "`name` of a queue of -topic")
	f.StringVar(&asked.Group, "group", "", "`name` of a consumer group")
	f.StringVar(&asked.Store, "store", "", "`name` of a key-value store, lease set, scheduler or state machine")
	f.StringVar(&asked.Producer, "producer", "", "`name` of a producer or transactor")

	text, rules, err := parseRulesFlags(f, args)
	if err != nil {
		return err
	}
	if !f.given("user") {
		return cmdline.Usagef("-user is missing")
	}
	a, err := accessOf(asked)
	if err != nil {
		return err
	}

	if line := rules.Line(a); line > 0 {
		rule := strings.Join(strings.Fields(strings.Split(text, "\n")[line-1]), " ")
		return f.show(ruleAnswer{true, line, rule}, "yes, by line %d: %s\n", line, rule)
	}

	if err := f.show(ruleAnswer{}, "no\n"); err != nil {
		return err
	}
	why := "no rule allows it"
	if len(rules.Mistakes()) > 0 {
		why += io.named("; `{cli} rules check` finds mistakes in the file")
	}
	return cmdline.Exit(cmdline.ExitFailed, why)
}

var ruleOperations = []string{"describe", "view", "read", "write", "mirror", "create", "alter", "delete", "backup", "manage"}

// accessOf returns what a node would ask its rules, given the values of the flags.
func accessOf(a auth.Access) (auth.Access, error) {
	names := len(slices.DeleteFunc([]string{a.Topic, a.Group, a.Store, a.Producer}, func(name string) bool { return name == "" }))
	switch op := a.Operation; {
	case !slices.Contains(ruleOperations, string(op)):
		return a, cmdline.Usagef("-operation %q: want one of %s", op, strings.Join(ruleOperations, ", "))
	case names > 1:
		return a, cmdline.Usagef("give only one of -topic, -group, -store and -producer")
	case a.Queue != "" && a.Topic == "":
		return a, cmdline.Usagef("-queue needs -topic")
	case strings.Contains(a.Topic, "/"):
		return a, cmdline.Usagef("-topic %q: name a queue with -queue", a.Topic)
	case names > 0 && (op == "backup" || op == auth.Manage):
		return a, cmdline.Usagef("-operation %s concerns the whole cluster, and takes no name", op)
	case op == "mirror" && (a.Topic == "" || a.Queue != ""):
		return a, cmdline.Usagef("-operation mirror concerns a topic: give -topic, and no -queue")
	case op == "mirror":
		a.Operation = auth.Write
		a.MirrorOnly = true
	case op == "backup":
		a.Operation = auth.Read
	case op == permit.View:
		a.Operation = auth.Read
		a.ViewOnly = true
	}

	if a.Topic != "" { // it may hold a store
		of := permit.Of(a.Operation, a.Topic)
		a.Operation = of.Operation
		a.Topic = of.Topic
		a.Store = of.Store
	}
	return a, nil
}
