package server

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/stelelog/stele/topic/admin/internal/api"
	"github.com/stelelog/stele/topic/archive"
)

func archiveOps() []declaration {
	return []declaration{
		unary("describeArchive", "GET /archive", Describe, (*Server).describeArchive,
			"show how recent the archive is\nThis is the node's own view, which needs no quorum.").command("archive status", printArchive),
		unary("syncArchive", "POST /archive/sync", Change, (*Server).syncArchive,
			"wait until everything acknowledged is archived").command("archive sync", printDone).op().form(overviewPage),
		unary("disableArchive", "POST /archive/disable", Change, (*Server).disableArchive,
			"turn archiving off, so that retention no longer waits for it\n"+
				"Restart the nodes without archiving first, or they turn it on again.").
			effect((*Server).disableArchiveEffect).command("archive disable", printDone),
		deleteHistoryOp(),
		reinstateOp(),
	}
}

func (s *Server) describeArchive(context.Context, none) (api.Archive, error) {
	node := s.node.Internals()
	if err := node.RequireMember("describeArchive"); err != nil {
		return api.Archive{}, err
	}
	a := node.Backups().Archive
	if a == nil {
		return api.Archive{}, nil
	}

	return api.Archive{
		Enabled:   true,
		History:   a.History,
		Point:     a.Point,
		Writer:    a.Writer,
		Verified:  a.Verified.UTC(),
		Age:       a.Age.Round(time.Second).String(),
		Behind:    a.Behind,
		Holding:   a.Holding,
		Lost:      a.Lost,
		Breaks:    a.Breaks,
		Break:     a.Break,
		BreakTime: a.BreakTime.UTC(),
		Failure:   a.Failure,
		Upkeep:    a.Upkeep,
		Damaged:   a.Damaged,
		Exclude:   a.Exclude,
	}, nil
}

func printArchive(w io.Writer, _ none, a api.Archive) {
	switch {
	case !a.Enabled:
		fmt.Fprintln(w, "the cluster is not archived")
		return
	case a.Point == 0:
		fmt.Fprintf(w, "no point yet, after %s\n", a.Age)
	default:
		fmt.Fprintf(w, "archived up to %s (%s ago), in point %d of history %s\n", a.Verified.Format(time.RFC3339), a.Age, a.Point, a.History)
	}

	fmt.Fprintln(w, "writer:", cmp.Or(a.Writer, "none"))
	if len(a.Exclude) > 0 {
		fmt.Fprintln(w, "excluded:", strings.Join(a.Exclude, ","))
	}
	if a.Damaged {
		fmt.Fprintln(w, "damaged, until a new full backup is written")
	}
	if !a.Holding {
		fmt.Fprintln(w, "records are not held for it any more")
	}
	for _, failure := range []string{a.Failure, a.Upkeep} {
		if failure != "" {
			fmt.Fprintln(w, "failing:", failure)
		}
	}
	if a.Breaks > 0 {
		fmt.Fprintf(w, "%d breaks, %d lost records; the last at %s: %s\n", a.Breaks, a.Lost, a.BreakTime.Format(time.RFC3339), a.Break)
	}
}

func (s *Server) syncArchive(ctx context.Context, _ none) (api.OrderAnswer, error) {
	return done(archive.Sync(ctx, s.node), "archived")
}

func (s *Server) disableArchive(ctx context.Context, _ none) (api.OrderAnswer, error) {
	return done(archive.Disable(ctx, s.node), "disabled the archive")
}
