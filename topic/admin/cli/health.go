package cli

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/command/cmdline"
	"github.com/stelelog/stele/internal/text/quote"
	"github.com/stelelog/stele/topic/admin/internal/api"
	"github.com/stelelog/stele/topic/admin/internal/client"
)

const healthAbout = `
Health lists what is wrong with the cluster and its workers, and what to do. It
needs one node that responds, and no quorum. The exit status is 0 if there is no
problem, 8 if there are only warnings, and 9 if a problem is critical.
`

func runHealth(ctx context.Context, args []string, io console) error {
	f := newFlags("health", healthAbout, io)
	return f.ask(args, nothing, func(c *client.Client) error {
		var list api.ProblemList
		if err := c.CallJSON(ctx, http.MethodGet, "/problems", nil, nil, &list); err != nil {
			return err
		}
		for i := range list.Problems {
			p := &list.Problems[i]
			p.Advice = io.target.addToAdvice(p.Advice)
			p.Detail = io.target.addToAdvice(p.Detail)
		}

		if err := f.show(list, "%s", problemsText(list.Problems)); err != nil {
			return err
		}
		return verdict(list.Problems)
	})
}

func problemsText(all []api.Problem) string {
	if len(all) == 0 {
		return "no problems\n"
	}

	var text strings.Builder
	for _, p := range all {
		if p.Accepted {
			text.WriteString("accepted ")
		}
		fmt.Fprintf(&text, "%s %s, since %s: %s\n", p.Severity, p.Code, p.Since.UTC().Format(time.RFC3339), p.Title)
		if p.Detail != "" {
			fmt.Fprintf(&text, "  %s\n", quote.Terminal(p.Detail)) // a record's line feed must not begin a line of advice
		}
		fmt.Fprintf(&text, "  %s\n", p.Advice)
		if p.More > 0 {
			fmt.Fprintf(&text, "  and %d more with this code\n", p.More)
		}
	}
	return text.String()
}

// verdict returns the error that gives health its exit status.
func verdict(all []api.Problem) error {
	all = slices.DeleteFunc(slices.Clone(all), func(p api.Problem) bool { return p.Accepted })
	for _, p := range all {
		if p.Severity == api.Critical {
			return cmdline.Exit(cmdline.ExitCritical, "there are critical problems")
		}
	}
	if len(all) > 0 {
		return cmdline.Exit(cmdline.ExitWarning, "there are warnings")
	}
	return nil
}
