package cli

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/command/cmdline"
	"github.com/stelelog/stele/topic/admin/internal/api"
	"github.com/stelelog/stele/topic/admin/internal/client"
	"github.com/stelelog/stele/topic/admin/internal/server"
)

// confirmVariable makes commands ask before they delete, skip or reset.
const confirmVariable = "STELE_CONFIRM"

// errDryRun ends a command, successfully, before it has changed anything.
var errDryRun = cmdline.Exit(cmdline.ExitOK, "dry run")

// destructive defines the flags of a command whose operation declares an effect.
func (f *flags) destructive() {
	f.Bool("dry-run", false, "show the effect, and change nothing")
	f.Bool("yes", false, "skip the confirmation that is required when "+confirmVariable+" is set")
}

// dropJobs defines -drop-jobs for a command that is written by hand. After parsing, the returned function gives a query with it.
func (f *flags) dropJobs() func() url.Values {
	only := *operation("deleteTopic")
	only.Params = slices.DeleteFunc(only.Params, func(p server.Param) bool { return p.Name != "drop-jobs" })
	return f.params(&only)
}

// isTrue reports whether a boolean flag exists and is set.
func (f *flags) isTrue(name string) bool {
	return f.Lookup(name) != nil && f.Lookup(name).Value.String() == "true"
}

// change is CallJSON for a command that is destructive. It shows the effect: on standard output
// for -dry-run, after which it returns errDryRun, and otherwise on standard error.
func (f *flags) change(ctx context.Context, c *client.Client, method, path string, query url.Values, body, v any) error {
	dryRun := func() (e api.Effect, err error) {
		err = c.CallJSON(ctx, method, api.DryRun+path, query, body, &e)
		if remote, ok := errors.AsType[*client.RemoteError](err); ok && remote.Outcome == stele.OutcomeUnknown {
			remote.Outcome = stele.OutcomeRetry // it has changed nothing
		}
		if err != nil {
			return e, fmt.Errorf("dry run: %w", err)
		}
		f.io.target.addToUndo(&e)
		return e, nil
	}

	if f.isTrue("dry-run") {
		e, err := dryRun()
		if err != nil {
			return err
		}
		return cmp.Or(f.show(e, "%sdry run: nothing was changed\n", e.Text(f.io.name)), errDryRun)
	}

	if asks() && !f.isTrue("yes") {
		if err := f.confirm(ctx, dryRun, query); err != nil {
			return err
		}
	}

	response := json.RawMessage("{}")
	stop := beforeSignal(ctx, func() { fmt.Fprintln(f.io.err, "interrupted: "+effectUnknown) })
	err := c.CallJSON(ctx, method, path, query, body, &response)
	stop()
	if err != nil {
		return f.failedChange(err)
	}

	response = f.io.target.addToResponse(response)
	var with api.WithEffect
	err = json.Unmarshal(response, &with)
	if err == nil && v != nil {
		err = json.Unmarshal(response, v)
	}
	if err != nil {
		return f.unreadable(method, response, err)
	}
	if with.Effect != nil && !with.Effect.Harmless {
		f.report(*with.Effect)
	}
	return nil
}

// unreadable ends a command whose request succeeded, with a response that this build cannot present. A
// change must not seem to have failed, or its caller would repeat it.
func (f *flags) unreadable(method string, response json.RawMessage, err error) error {
	if method == http.MethodGet {
		return fmt.Errorf("read the response: %w", err)
	}

	fmt.Fprintf(f.io.err, "note: the change was made, but this release cannot read the response: %v\n", err)
	return cmp.Or(f.show(response, ""), cmdline.Exit(cmdline.ExitOK, "unreadable response"))
}

// report prints an effect on standard error. If that is a pipe or file, as for a script's log, it
// leaves out keys and values. It does not repeat what the operator has confirmed.
func (f *flags) report(e api.Effect) {
	if file, ok := f.io.rawErr.(*os.File); ok && e.Private && len(e.Old) > 0 && isRedirected(file) {
		e = e.WithoutPrivate()
		e.Note("only a terminal, -dry-run and -json get the old keys and values")
	}
	text := e.Text(f.io.name)
	if text == f.reported {
		return
	}
	if f.reported != "" {
		fmt.Fprintln(f.io.err, "the effect differs from what was shown:")
	}
	fmt.Fprint(f.io.err, text)
	f.reported = text
}

const (
	mayHaveEffect = "it may have taken effect, in whole or in part"
	effectUnknown = mayHaveEffect + ": -dry-run shows what is left to do, and the node's audit log has the old values"
)

// failedChange says what an operation may have done before it failed with err.
func (f *flags) failedChange(err error) error {
	if failed, ok := errors.AsType[*client.EffectError](err); ok {
		fmt.Fprintln(f.io.err, mayHaveEffect)
		f.io.target.addToUndo(failed.Effect)
		f.report(*failed.Effect)
	} else if client.RemoteOutcome(err) == stele.OutcomeUnknown {
		fmt.Fprintln(f.io.err, effectUnknown)
	}
	return err
}

// asks reports whether the operator wants to be asked. A value that is not understood means yes.
func asks() bool {
	value := os.Getenv(confirmVariable)
	on, err := strconv.ParseBool(value)
	return on || (err != nil && value != "")
}

// confirm shows an effect and asks whether to go on. If the operation selects its own objects, confirm
// limits its query to those that were shown.
func (f *flags) confirm(ctx context.Context, dryRun func() (api.Effect, error), query url.Values) error {
	e, err := dryRun()
	if remote, ok := errors.AsType[*client.RemoteError](err); ok && remote.Outcome == stele.OutcomeRefused && remote.Code != "" {
		return remote // the operation would be refused too
	}
	if err != nil && f.Lookup("listed") != nil {
		return err // the operator cannot confirm objects that were not listed
	}
	if e.Listed != "" {
		query.Set("listed", e.Listed)
	}
	if err != nil {
		e = api.Effect{Summary: fmt.Sprintf("not known: %v", err)}
	}
	if e.Harmless {
		return nil
	}

	f.report(e)
	declined := &client.RemoteError{Outcome: stele.OutcomeRefused, Answered: true, Code: "not_confirmed"}
	if isRedirected(f.io.in) { // it may hold a script's data
		declined.Text = "nothing was changed: " + confirmVariable + " is set, and there is no terminal to ask; -yes goes on"
		return declined
	}

	fmt.Fprint(f.io.err, "Go on? [y/N] ")
	answers := make(chan string, 1)
	go func() {
		line, _ := bufio.NewReader(f.io.in).ReadString('\n') // an error is no yes
		answers <- strings.ToLower(strings.TrimSpace(line))
	}()

	select {
	case answer := <-answers:
		if answer == "y" || answer == "yes" {
			return nil
		}
	case <-ctx.Done():
	}

	declined.Text = "nothing was changed: it was not confirmed; -yes goes on without asking"
	return declined
}

// isRedirected reports whether in is a pipe or a file.
func isRedirected(in io.Reader) bool {
	file, ok := in.(*os.File)
	if !ok {
		return false
	}
	info, err := file.Stat()
	return err != nil || info.Mode()&os.ModeCharDevice == 0
}
