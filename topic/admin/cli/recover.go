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
	"github.com/stelelog/stele/internal/command/cmdline"
	"github.com/stelelog/stele/internal/disk/durable"
	"github.com/stelelog/stele/internal/text/quote"
	"github.com/stelelog/stele/internal/text/textfile"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/admin/internal/client"
	"github.com/stelelog/stele/topic/admin/internal/inspect"
)

const recoverAbout = `
Recover is the last resort when no leader can be elected any more, because a majority of the
cluster's voters, or of a partition's replicas, is permanently lost with its disks. It
rebuilds the cluster from the data directories of the surviving nodes, which must be
stopped. Data that only the lost nodes had is gone. Each recovery has a number, called its
epoch. The command is refused while the cluster and every partition still have a majority.

Stopping a disposable node may delete its disk. Before you stop one, pause deploys and read
"A fleet without a majority" in docs/fleet.md.

If all directories are on one machine, list them with -dirs. The command prints its plan and
changes nothing. Add -yes to save the plan in a file and apply it to all directories.

If the directories are on several machines, run these steps in order:

  {cli} recover survey -dir DIR > a.json           on each machine
  {cli} recover plan a.json b.json > plan.json     once, with all surveys; read its summary
  {cli} recover apply -plan plan.json -dir DIR     on each machine; then start the nodes

Related steps:

  {cli} recover end-hold -epoch N    let nodes delete the data that a recovery has kept
  {cli} recover salvage -dir DIR     drop the corrupt records of a partition's only replica

The exit status is 1 if the recovery was refused or failed. The last line then says whether
you must apply the same plan again. The status is 2 if the command line is invalid.
`

const surveyAbout = `
Survey describes the data directory of a stopped node as JSON, the input of
"{cli} recover plan". Nothing is changed.
`

const planAbout = `
Plan reads survey files and decides how to recover the cluster. It prints the plan as JSON
for "{cli} recover apply", and a summary on standard error.

Pass the surveys of all directories that are still readable. Data that is in none of those
directories is lost, and a node without a survey can never return.
`

const applyAbout = `
Apply carries out a recovery plan in the data directory of a stopped node. It deletes
nothing: data that the recovered cluster does not use stays on disk.

If the command is interrupted, run it again with the same plan. Until it has finished, no
node can start on the directory. Applying the same plan twice is harmless.
`

const endHoldAbout = `
End-hold lets the nodes of a running cluster delete unused and quarantined data again. A
forced recovery suspends that cleanup, because such data may be the last copy of lost
records. Run this command after you have examined the data and saved what you need.
"{cli} members" shows the epoch.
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
	list := f.String("dirs", "", "data `directories` of all surviving nodes: DIR,DIR,...")
	yes := f.Bool("yes", false, "apply the plan to all the directories")
	file := f.String("plan", "",
		"new `file` in which -yes saves the plan, so that you can apply it again after a crash (default recovery-plan-EPOCH.json)")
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
			return fmt.Errorf("%w; it is left to do: {cli} recover apply -plan %s -dir DIR, for %s",
				err, quote.Shell(*file), strings.Join(dirs[i:], " and "))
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
	file := f.String("plan", "", "`file` with the output of recover plan")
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
	epoch := f.Uint64("epoch", 0, "the newest recovery `epoch` whose data you have examined; the data of later recoveries stays protected")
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
			"go on with {cli} recover apply -plan %s -dir DIR, for each directory; else name another file by -plan", err, quote.Shell(file))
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
