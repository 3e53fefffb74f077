package cli

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/cmdline"
	"github.com/stelelog/stele/internal/durable"
	"github.com/stelelog/stele/internal/textfile"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/admin/internal/client"
	"github.com/stelelog/stele/topic/admin/internal/inspect"
)

const recoverAbout = `
Recover is the last resort: the majority of the cluster's voters is lost for good,
disks and all, or that of a partition's replicas, so that nothing can be elected any
more. From the directories of stopped nodes that are left it makes the cluster again,
in another recovery epoch. What only lost nodes had is gone. While the cluster and
every partition have a majority it is refused.

Before you stop a disposable node, whose disk may go with it, pause deploys and read
"A fleet without a majority" in docs/recovery.md.

Directories on one machine, with -dirs: without -yes it prints what would happen and
changes nothing; with -yes it keeps the plan in a file and then applies it to all.
Directories on several machines, one step after the other:

  {cli} recover survey -dir DIR > a.json           on each machine
  {cli} recover plan a.json b.json > plan.json     once, with all surveys: read what it says
  {cli} recover apply -plan plan.json -dir DIR     on each machine; then start the nodes

  {cli} recover end-hold -epoch N    what was set aside may be destroyed from now on
  {cli} recover salvage -dir DIR     open the only replica of a partition without its damaged batches

Exit status: 1 if it was refused or failed, and the last line says whether the same
plan is to be applied again; 2 if the command line makes no sense.
`

const surveyAbout = `
Survey prints, as JSON, what the directory of a stopped node holds, for recover plan.
Nothing is changed.
`

const planAbout = `
Plan decides what a recovery does to the directories that were surveyed, and prints
that as JSON for recover apply, and in words to standard error. Give the surveys of
all directories that can still be read: what is in none of them is lost, and nodes
that are not among them can never return.
`

const applyAbout = `
Apply makes the directory of a stopped node what the plan says. Nothing is removed:
what does not go on is set aside. After a crash it is to be repeated, with the same
plan, and until then no node starts on the directory; once more is harmless.
`

const endHoldAbout = `
End-hold ends what a recovery holds: from now on the nodes may destroy what was set
aside or is in quarantine. It is asked of a cluster that runs, by a person who has
looked at that and needs no more of it. "{cli} members" names the epoch.
`

func runRecover(ctx context.Context, args []string, io console) error {
	if len(args) > 0 {
		for _, step := range []command{
			{name: "survey", run: runSurvey}, {name: "plan", run: runPlan},
			{name: "apply", run: runApply}, {name: "end-hold", run: runEndHold}, {name: "salvage", run: runSalvage},
		} {
			io.words.addSteps(step.name)
			if step.name != args[0] {
				continue
			}
			err := step.run(ctx, args[1:], io)
			var wrong *cmdline.UsageError
			if errors.As(err, &wrong) {
				return &cmdline.UsageError{Text: step.name + ": " + wrong.Text}
			}
			return err
		}
	}

	if len(args) > 0 && !strings.HasPrefix(args[0], "-") {
		if _, err := os.Stat(args[0]); err == nil {
			return cmdline.Usagef("unexpected argument %q: directories go behind -dirs", args[0])
		}
		return cmdline.Usagef("unexpected argument %q: want -dirs, or one of survey, plan, apply, end-hold and salvage", args[0])
	}
	return runRecoverAll(args, io)
}

// runRecoverAll is a recovery whose directories are all on this machine.
func runRecoverAll(args []string, io console) error {
	f := newFlags("recover", recoverAbout, io)
	list := f.String("dirs", "", "`directories` of all nodes that are left, in one call: DIR,DIR,...")
	yes := f.Bool("yes", false, "do what the plan says, to all of them")
	file := f.String("plan", "",
		"the new `file` in which -yes keeps the plan, to apply it again after a crash (default recovery-plan-EPOCH.json)")
	if err := f.parse(args, false); err != nil {
		return err
	}

	dirs := cmdline.Split(*list)
	switch {
	case len(dirs) == 0:
		return cmdline.Usagef("-dirs is missing, or one of survey, plan, apply, end-hold and salvage")
	case !*yes && f.given("plan"):
		return cmdline.Usagef("-plan goes with -yes: nothing is kept without it")
	}

	var surveys []stele.Survey
	for _, dir := range dirs {
		s, err := survey(dir)
		if err != nil {
			return err
		}
		surveys = append(surveys, s)
	}

	plan, err := stele.PlanRecovery(surveys...)
	if err != nil {
		return unlessBegun(err, surveys, dirs)
	}
	if *file == "" {
		*file = fmt.Sprintf("recovery-plan-%d.json", plan.To)
	}

	printPlan(io.out, plan)
	if !*yes {
		fmt.Fprintln(io.out, "Nothing was changed. Add -yes to apply the plan.")
		return nil
	}

	// Some directories may be done and others not when the machine stops, and then
	// no other plan will do: so it is durable before the first one is begun.
	if err := keepPlan(*file, plan); err != nil {
		return fmt.Errorf("the plan could not be kept, nothing was changed: %w", err)
	}

	for i, dir := range dirs {
		if err := applyTo(dir, plan, io.out); err != nil {
			return fmt.Errorf("%w; it is left to do: {cli} recover apply -plan %s -dir DIR, for %s", err, *file, strings.Join(dirs[i:], " and "))
		}
	}
	return nil
}

// unlessBegun adds to the error of planning what goes on with a recovery that some of the
// directories are through and others are not.
func unlessBegun(err error, surveys []stele.Survey, dirs []string) error {
	newest := slices.MaxFunc(surveys, func(a, b stele.Survey) int { return cmp.Compare(a.Epoch, b.Epoch) })
	var behind []string
	for i, s := range surveys {
		if s.Epoch < newest.Epoch {
			behind = append(behind, dirs[i])
		}
	}
	if len(behind) == 0 {
		return err
	}
	return fmt.Errorf("%w; if recovery %d was interrupted, go on with its plan %v, "+
		"which -yes had kept in recovery-plan-%d.json or in the file that -plan named: {cli} recover apply -plan FILE -dir DIR, for %s",
		err, newest.Epoch, newest.Plan, newest.Epoch, strings.Join(behind, " and "))
}

func runSurvey(_ context.Context, args []string, io console) error {
	f := newFlags("recover survey", surveyAbout, io)
	dir := f.String("dir", "", "data `directory` of a stopped node")
	if err := f.parse(args, false); err != nil {
		return err
	}
	if *dir == "" {
		return cmdline.Usagef("-dir is missing")
	}
	s, err := survey(*dir)
	if err != nil {
		return err
	}
	return writeIndented(io.out, s)
}

func runPlan(_ context.Context, args []string, io console) error {
	f := newFlags("recover plan", planAbout, io)
	if err := f.parse(args, true); err != nil {
		return err
	}
	if f.NArg() == 0 {
		return cmdline.Usagef("want the file of one survey or several")
	}

	surveys := make([]stele.Survey, f.NArg())
	for i, file := range f.Args() {
		if err := readValue(file, &surveys[i]); err != nil {
			return err
		}
	}

	plan, err := stele.PlanRecovery(surveys...)
	if err != nil {
		return err
	}
	printPlan(io.err, plan)
	return writeIndented(io.out, plan)
}

func runApply(_ context.Context, args []string, io console) error {
	f := newFlags("recover apply", applyAbout, io)
	file := f.String("plan", "", "`file` with what recover plan printed")
	dir := f.String("dir", "", "data `directory` of a stopped node")
	if err := f.parse(args, false); err != nil {
		return err
	}
	switch {
	case *file == "":
		return cmdline.Usagef("-plan is missing")
	case *dir == "":
		return cmdline.Usagef("-dir is missing")
	}

	var plan stele.RecoveryPlan
	if err := readValue(*file, &plan); err != nil {
		return err
	}
	return applyTo(*dir, &plan, io.out)
}

func runEndHold(ctx context.Context, args []string, io console) error {
	f := newFlags("recover end-hold", endHoldAbout, io)
	epoch := f.Uint64("epoch", 0, "the newest recovery `epoch` that you know of; what later ones hold stays held")
	f.destructive()
	return f.ask(args, func() string {
		if *epoch == 0 {
			return "-epoch is missing: `{cli} members` names it"
		}
		return ""
	}, func(c *client.Client) error {
		return f.giveDestructive(ctx, c, "/recoveries/"+url.PathEscape(strconv.FormatUint(*epoch, 10))+"/hold")
	})
}

// survey surveys a directory, whose node and cluster it names itself.
func survey(dir string) (stele.Survey, error) {
	cfg, err := configOf(dir)
	if err != nil {
		return stele.Survey{}, err
	}
	return stele.SurveyDir(cfg)
}

// configOf is the configuration of a stopped node, as far as recoveries need it.
func configOf(dir string) (stele.Config, error) {
	dir = filepath.Clean(dir)
	if err := inspect.IsNodeDir(dir); err != nil {
		return stele.Config{}, err
	}
	unlock, err := inspect.LockStopped(dir)
	if err != nil {
		return stele.Config{}, err
	}
	defer unlock()
	off, err := storage.ReadOffline(storage.DiskFS(), dir)
	if err != nil {
		return stele.Config{}, err
	}
	return stele.Config{Cluster: off.Identity.Cluster, Name: off.Identity.Name, Dir: dir, FS: newOwnerFS(dir)}, nil
}

func applyTo(dir string, plan *stele.RecoveryPlan, out io.Writer) error {
	cfg, err := configOf(dir)
	if err != nil {
		return fmt.Errorf("the plan was not applied: %w", err)
	}
	err = stele.ApplyRecovery(cfg, plan)
	switch {
	case err == nil:
		fmt.Fprintf(out, "%s: %s is in recovery epoch %d; start it once all surviving nodes are\n", cfg.Dir, cfg.Name, plan.To)
		return nil
	case stele.OutcomeOf(err) == stele.OutcomeUnknown:
		return fmt.Errorf("perhaps applied in part, apply the same plan again: %w", err)
	}
	return fmt.Errorf("the plan was not applied: %w", err)
}

// keepPlan writes a plan durably into a file that is not there yet: one that is
// there may be that of a recovery which has not come to its end.
func keepPlan(file string, plan *stele.RecoveryPlan) error {
	var text bytes.Buffer
	if err := writeIndented(&text, plan); err != nil {
		return err
	}

	f, err := os.OpenFile(file, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if errors.Is(err, os.ErrExist) {
		return fmt.Errorf("%w: if it is the plan of a recovery that was interrupted, "+
			"go on with {cli} recover apply -plan %s -dir DIR, for each directory; else name another file by -plan", err, file)
	}
	if err != nil {
		return err
	}

	_, err = f.Write(text.Bytes())
	if err := errors.Join(err, f.Sync(), f.Close()); err != nil {
		return err
	}
	return durable.SyncDir(filepath.Dir(file))
}

func writeIndented(out io.Writer, v any) error {
	enc := json.NewEncoder(out)
	enc.SetIndent("", "  ")
	return enc.Encode(v)
}

// readValue reads a survey or a plan strictly, so that neither is taken for the
// other, and half of one for all of it.
func readValue(file string, v any) error {
	text, err := textfile.Read(file)
	if err != nil {
		return err
	}

	var has struct{ Survey, Plan json.RawMessage }
	_ = json.Unmarshal(text, &has) // what is wrong is found below
	switch _, wantsPlan := v.(*stele.RecoveryPlan); {
	case wantsPlan && has.Survey != nil:
		return fmt.Errorf("%s is a survey, not a plan: recover plan makes a plan of all surveys", file)
	case !wantsPlan && has.Survey == nil && has.Plan != nil:
		return fmt.Errorf("%s is a plan, not a survey: recover apply takes it", file)
	}

	dec := json.NewDecoder(bytes.NewReader(text))
	dec.DisallowUnknownFields()
	if err := dec.Decode(v); err != nil {
		return fmt.Errorf("%s: %w", file, err)
	}
	if _, err := dec.Token(); err != io.EOF {
		return fmt.Errorf("%s: there is more behind its end", file)
	}
	return nil
}
