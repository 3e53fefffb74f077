package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/feature/queue"
	"github.com/stelelog/stele/internal/feature/queue/lanes"
	"github.com/stelelog/stele/internal/feature/queue/queuestate"
	"github.com/stelelog/stele/topic/admin/internal/api"
)

// tenantIn is the input of an operation on a queue or on one of its tenants.
//
// The parameter tenant is never unquoted. Users choose their names, and one who chose "acme" with
// the quotes would otherwise turn a script against acme.
type tenantIn struct {
	queueRef
	Tenant *string `param:"tenant,private,empty" help:"only the tenant with this <name>"`
	Quoted *quoted `param:"quoted-tenant,private,empty" help:"only the tenant that is listed with this <name> in double quotes; \"\" has the jobs without a tenant"`
}

// quoted is a tenant's name that is given as a Go string.
type quoted string

func (q *quoted) UnmarshalText(text []byte) error {
	name, err := strconv.Unquote(string(text))
	if err != nil || text[0] != '"' {
		return errors.New(`quoted-tenant: want a name with its double quotes, as in -quoted-tenant '"a\tb"'`)
	}
	*q = quoted(name)
	return nil
}

// tenant returns the name of the chosen tenant, or nil.
func (in tenantIn) tenant() *string { return cmp.Or(in.Tenant, (*string)(in.Quoted)) }

// subject names the chosen tenant, or else the queue.
func (in tenantIn) subject() string {
	if in.tenant() == nil {
		return in.Queue
	}
	return fmt.Sprintf("the tenant %q of %s", *in.tenant(), in.Queue)
}

// openForTenant opens a queue, unless the choice of a tenant is unclear.
func (s *Server) openForTenant(ctx context.Context, in tenantIn) (*stele.Queue, error) {
	switch {
	case in.Tenant != nil && in.Quoted != nil:
		return nil, badRequest("give tenant or quoted-tenant, not both")
	case in.Tenant != nil && *in.Tenant == "": // as from a script's unset variable
		return nil, badRequest(`tenant is empty: give a name, or select the jobs without a tenant with -quoted-tenant '""'`)
	}
	return s.node.OpenQueue(ctx, in.Topic, in.Queue)
}

// matcher returns a function that reports whether a job of q belongs to the chosen tenant. Without a choice, all do.
func (in tenantIn) matcher(ctx context.Context, q *stele.Queue) (func(*stele.Record) bool, error) {
	if in.tenant() == nil {
		return func(*stele.Record) bool { return true }, nil
	}
	c, err := (*queue.Queue)(q).Config(ctx)
	if err == nil && c.TenantHeader == "" {
		err = badRequest("the queue has no tenants, because it has no tenant-header")
	}

	flow := queuestate.Flow{TenantHeader: c.TenantHeader}
	chosen := lanes.Label{Tenant: lanes.TenantName(*in.tenant())}
	return func(r *stele.Record) bool { return lanes.LabelOf(&flow, 0, r, &chosen).Tenant == chosen.Tenant }, err
}

type tenantsIn struct {
	queueRef
	N int `param:"n" max:"1000" help:"maximum <number> of tenants to list, besides the paused ones (default 50)"`
}

func (s *Server) listTenants(ctx context.Context, in tenantsIn) (out api.Tenants, _ error) {
	q, err := s.node.OpenQueue(ctx, in.Topic, in.Queue)
	if err != nil {
		return out, err
	}
	found, err := q.Tenants(ctx)
	if err != nil {
		return out, err
	}

	out = api.Tenants{Tenants: []api.Tenant{}, Unread: found.Unread}
	for i, t := range found.List {
		if i < cmp.Or(in.N, 50) || t.Paused {
			row := api.Tenant{Depth: t.Depth, Leased: t.Leased, Delayed: t.Delayed, Paused: t.Paused}
			row.Name, row.Name64 = api.TextOrBytes([]byte(t.Name))
			out.Tenants = append(out.Tenants, row)
		}
	}
	out.Omitted = found.Count - len(out.Tenants)
	return out, nil
}

func printTenants(w io.Writer, _ tenantsIn, list api.Tenants) {
	// The name is last, because it may have spaces.
	table(w, "DEPTH LEASED DELAYED PAUSED TENANT", list.Tenants, func(t api.Tenant) []any {
		return []any{t.Depth, t.Leased, t.Delayed, t.Paused, t.Text()}
	})
	for _, gap := range list.Gaps() {
		fmt.Fprintln(w, gap)
	}
	if slices.ContainsFunc(list.Tenants, func(t api.Tenant) bool { return t.Param() != "tenant" }) {
		fmt.Fprintln(w, `Select a name in quotes with -quoted-tenant, as in -quoted-tenant '""' for the jobs without a tenant.`)
	}
}

// countJobs counts a tenant's unfinished jobs. After an error, it has counted none.
func countJobs(ctx context.Context, q *stele.Queue, tenant string) (api.Count, error) {
	found, err := q.Tenants(ctx, tenant)
	if err != nil {
		return api.Count{AtLeast: true}, err
	}
	return api.Count{N: found.List[0].Depth, AtLeast: found.Unread > 0}, nil
}

// noteNoJobs helps with a mistyped name, which is no error because a tenant need not have jobs.
const noteNoJobs = "the tenant has no unfinished jobs; if you expected some, check its name"

func cancelTenantEffect(ctx context.Context, q *stele.Queue, in tenantIn) (e api.Effect, _ error) {
	e.Summary = "drops all unfinished jobs of one tenant of " + in.phrase() // the audit log must not get its name
	jobs, err := countJobs(ctx, q, *in.tenant())
	jobs.What = "unfinished jobs dropped"
	e.Counts = append(e.Counts, jobs)
	if jobs.N == 0 && !jobs.AtLeast {
		e.Note(noteNoJobs)
	}
	e.Note("their records are not deleted, but only a replay of the whole queue delivers them again")
	return e, err
}
