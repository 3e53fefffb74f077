package server

import (
	"cmp"
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/engine/access"
	"github.com/stelelog/stele/internal/health/status"
	"github.com/stelelog/stele/internal/reserved"
	"github.com/stelelog/stele/topic/admin/internal/api"
	"github.com/stelelog/stele/topic/auth"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/lease"
	"github.com/stelelog/stele/topic/schedule"
)

type storeRef struct {
	Store string `param:"store" help:"<name> under which the program opened the store"`
}

func storeOps() []declaration {
	return []declaration{
		unary("listStores", "GET /stores", Describe, (*Server).listStores,
			"list the key-value stores, lease sets and schedulers\nIt counts their timers, which wait for their time, "+
				"and their undelivered records, which are due and wait for their topics.").
			command("stores", func(w io.Writer, _ none, all []api.Store) {
				table(w, "KIND NAME TOPIC TIMERS UNDELIVERED", all, func(s api.Store) []any {
					return []any{s.Kind, s.Name, s.Topic, countText(s.Timers), countText(s.Undelivered)}
				})
			}),

		unary("listKeys", "GET /kv/{store}/entries", Read, (*Server).listKeys, "list the keys and values of a key-value store").
			command("kv list", printPage[prefixIn]("KEY REVISION EXPIRES VALUE", func(e api.Entry) []any {
				return []any{e.KeyText(), e.Revision, when(e.Expires), e.ValueText()}
			})),
		unary("getKey", "GET /kv/{store}/entry", Read, (*Server).getKey, "read the value of a key").
			command("kv get", func(w io.Writer, _ keyIn, e api.Entry) { fmt.Fprintf(w, "%s%s\n", or(e.Value, ""), e.Value64) }),
		unary("deleteKeys", "DELETE /kv/{store}/entries", Change, (*Server).deleteKeys,
			"delete the keys that begin with a prefix\nUp to 10,000 keys and 4 MiB are deleted atomically. "+
				"A larger deletion takes several steps.").
			effect((*Server).deleteKeysEffect).command("kv delete", func(w io.Writer, _ deleteKeysIn, d api.DeletedKeys) {
			fmt.Fprintf(w, "keys deleted: %d\n", d.Deleted)
		}).op().confirm("store").
			needs(auth.Write).form(kvPage),

		unary("listLeases", "GET /leases/{store}/entries", Read, (*Server).listLeases, "list the leases that are held").
			command("lease list", printPage[prefixIn](leaseColumns, leaseRow)),
		unary("getLease", "GET /leases/{store}/entry", Read, (*Server).getLease, "show who holds a lease").
			command("lease get", func(w io.Writer, _ leaseIn, l api.Lease) { table(w, leaseColumns, []api.Lease{l}, leaseRow) }),
		unary("breakLease", "POST /leases/{store}/break", Change, (*Server).breakLease,
			"take a lease from its holder\nThe holder can no longer renew the lease. Others can acquire it once it is released or expires.").
			effect((*Server).breakLeaseEffect).command("lease break", printBroken).op().confirm("store").needs(auth.Write).form(leasePage),

		unary("listScheduled", "GET /schedules/{store}/entries", Read, (*Server).listScheduled,
			"list the scheduled records, the recurring ones first").
			command("schedule list", printPage[scheduledIn](scheduledColumns, scheduledRow)),
		unary("getScheduled", "GET /schedules/{store}/entry", Read, (*Server).getScheduled, "show a scheduled record").
			command("schedule get", func(w io.Writer, _ idIn, it api.Scheduled) {
				table(w, scheduledColumns, []api.Scheduled{it}, scheduledRow)
			}),
	}
}

var errNoEntry = &requestError{http.StatusNotFound, stele.OutcomeRefused, "the store has no such entry"}

// listStores takes its counts from the members' reports, so that it needs no quorum and waits for no store.
func (s *Server) listStores(ctx context.Context, _ none) ([]api.Store, error) {
	all := s.stores()
	if len(all) == 0 {
		return all, nil
	}

	copies := newestCopies(s.node.Internals().Survey(ctx).Members)
	for i := range all {
		store := &all[i]
		m, reported := copies[store.Topic]

		// Releases up to 0.13.0 report only the sum of a scheduler's counts.
		if reported && (store.Kind == "kv" || (store.Kind == "schedule" && m.Timers+m.Undelivered == m.Items)) {
			store.Timers = &m.Timers
			store.Undelivered = &m.Undelivered
		}
	}
	return all, nil
}

// newestCopies returns, by topic, the serving copy of each store that has applied the most.
func newestCopies(members []status.Member) map[string]status.Machine {
	copies := map[string]status.Machine{}
	for i := range members {
		for _, m := range members[i].Machines {
			if m.Serving && m.Applied >= copies[m.Topic].Applied {
				copies[m.Topic] = m
			}
		}
	}
	return copies
}

// countText formats a count that may be unknown.
func countText(n *uint64) string {
	if n == nil {
		return "-"
	}
	return fmt.Sprint(*n)
}

// stores returns the stores that this node's metadata has, without counts.
func (s *Server) stores() []api.Store {
	all := []api.Store{}
	for _, t := range s.node.Topics() {
		kind, name, _ := strings.Cut(strings.TrimPrefix(t.Name, reserved.Prefix), ".")
		if reserved.Is(t.Name) && t.State == stele.TopicActive && (kind == "kv" || kind == "lease" || kind == "schedule") {
			all = append(all, api.Store{Kind: kind, Name: name, Topic: t.Name})
		}
	}
	return all
}

// openStore calls open, which would create a missing store, only for one that exists.
func openStore[S, C any](
	ctx context.Context,
	s *Server,
	kind string,
	in storeRef,
	open func(context.Context, *stele.Node, string, C) (*S, error),
) (*S, error) {
	_, err := s.node.DescribeTopic(ctx, reserved.Prefix+kind+"."+in.Store)
	if errors.Is(err, stele.ErrTopicNotFound) {
		return nil, noStore(fmt.Sprintf("there is no %s %s", storeWords[kind], in.Store))
	}
	if err != nil {
		return nil, err
	}
	return open(ctx, s.node, in.Store, *new(C))
}

// storeWords has the words for each api.Store.Kind.
var storeWords = map[string]string{"kv": "key-value store", "lease": "lease set", "schedule": "scheduler"}

// noStore returns the error for a missing store. It has the code of a missing topic, which is what holds a store.
func noStore(text string) error {
	return refusal{&requestError{http.StatusNotFound, stele.OutcomeRefused, text}, stele.ErrTopicNotFound}
}

type prefixIn struct {
	storeRef
	Prefix string `param:"prefix,private" help:"show only the entries that begin with this <text>"`
	paging
}

func entryOf(e kv.Entry, c api.Content) api.Entry {
	return api.Entry{Content: c, Revision: uint64(e.Revision), Expires: e.Expires}
}

// listKeys has the last key as its cursor.
func (s *Server) listKeys(ctx context.Context, in prefixIn) (api.Page[api.Entry], error) {
	p := newPager[api.Entry](in.paging)
	after, err := base64.RawURLEncoding.DecodeString(in.Cursor)
	if err != nil {
		return p.page, errCursor
	}
	store, err := openStore(ctx, s, "kv", in.storeRef, kv.Open)
	if err != nil {
		return p.page, err
	}
	page, err := store.List(ctx, in.Prefix, kv.ListConfig{After: string(after), Limit: in.limit()})
	for _, e := range page.Entries {
		p.add(entryOf(e, p.content(&stele.Record{Key: []byte(e.Key), Value: e.Value})))
	}
	p.page.Cursor = base64.RawURLEncoding.EncodeToString([]byte(page.Next))
	return p.page, err
}

type keyIn struct {
	storeRef
	Key string `param:"key,required,private" help:"the <key>"`
}

func (s *Server) getKey(ctx context.Context, in keyIn) (api.Entry, error) {
	store, err := openStore(ctx, s, "kv", in.storeRef, kv.Open)
	if err != nil {
		return api.Entry{}, err
	}
	e, err := store.Get(ctx, in.Key)
	content, _ := api.ContentOf(&stele.Record{Key: []byte(e.Key), Value: e.Value}, 0)
	return entryOf(e, content), err
}

type deleteKeysIn struct {
	storeRef
	Prefix string `param:"prefix,required,private" help:"delete the keys that begin with this <text>"`
}

func (s *Server) deleteKeys(ctx context.Context, in deleteKeysIn) (api.DeletedKeys, error) {
	store, err := openStore(ctx, s, "kv", in.storeRef, kv.Open)
	if err != nil {
		return api.DeletedKeys{}, err
	}
	n, err := store.DeletePrefix(ctx, in.Prefix)
	if err != nil && n > 0 {
		err = fmt.Errorf("deleted %s, then: %w; repeat it for the rest", api.Plural(n, "key", "keys"), err)
	}
	return api.DeletedKeys{Deleted: n}, err
}

const leaseColumns = "NAME TOKEN TTL STATE WAITERS HOLDER"

func leaseRow(l api.Lease) []any {
	state := "held"
	if l.Broken {
		state = "broken"
	}
	return []any{l.KeyText(), l.Token, l.TTL, state, l.Waiters, l.ValueText()}
}

func (s *Server) listLeases(ctx context.Context, in prefixIn) (page api.Page[api.Lease], _ error) {
	set, err := openStore(ctx, s, "lease", in.storeRef, lease.Open)
	if err != nil {
		return page, err
	}

	read := func(cursor string) (access.Page[lease.Entry], error) {
		return lease.Internals().List(set, ctx, in.Prefix, cursor)
	}
	return pageOf(in.paging, read, func(p *pager[api.Lease], e lease.Entry) api.Lease {
		content := p.content(&stele.Record{Key: []byte(e.Name), Value: e.Value})
		return api.Lease{
			Content: content,
			Token:   uint64(e.Token),
			TTL:     e.TTL.String(),
			Broken:  e.Broken,
			Waiters: e.Waiters,
		}
	})
}

type leaseIn struct {
	storeRef
	Name string `param:"name,required,private" help:"<name> of the lease"`
}

func (s *Server) getLease(ctx context.Context, in leaseIn) (api.Lease, error) {
	page, err := s.listLeases(ctx, prefixIn{in.storeRef, in.Name, paging{N: 1}})
	if err != nil {
		return api.Lease{}, err
	}
	if len(page.Items) == 0 || or(page.Items[0].Key, string(page.Items[0].Key64)) != in.Name {
		return api.Lease{}, errNoEntry
	}
	return page.Items[0], nil
}

type breakIn struct {
	leaseIn
	Token uint64 `param:"token" help:"break the lease only if its holder has this fencing <token>"`
	Force bool   `param:"force" help:"free the lease at once, even though the old holder may still be working when the next one starts"`
}

func (s *Server) breakLease(ctx context.Context, in breakIn) (api.BrokenLease, error) {
	set, err := openStore(ctx, s, "lease", in.storeRef, lease.Open)
	if err != nil {
		return api.BrokenLease{}, err
	}
	h, err := set.Break(ctx, in.Name, lease.BreakOptions{Token: lease.Token(in.Token), Force: in.Force})
	return api.BrokenLease{Token: uint64(h.Token)}, err
}

func printBroken(w io.Writer, in breakIn, l api.BrokenLease) {
	if in.Force {
		fmt.Fprintf(w, "freed the lease with token %d\n", l.Token)
		return
	}
	fmt.Fprintf(w, "broke the lease with token %d; it passes on when it is released or expires\n", l.Token)
}

const scheduledColumns = "ID DUE REPEAT LAST TOPIC KEY VALUE"

func scheduledRow(it api.Scheduled) []any {
	return []any{cmp.Or(it.ID, "-"), when(it.At), cmp.Or(it.Repeat, "-"), when(it.Last), it.Topic, it.KeyText(), it.ValueText()}
}

// A schedulerRef names a scheduler, or the key-value store that has one. The two may have the same name.
type schedulerRef struct {
	storeRef
	KV bool `param:"kv" help:"use the timers of the key-value store with that name, instead of a scheduler"`
}

// phrase returns the words for it in an effect.
func (in schedulerRef) phrase() string {
	if in.KV {
		return "the key-value store " + in.Store
	}
	return "the scheduler " + in.Store
}

func (s *Server) openScheduler(ctx context.Context, in schedulerRef) (*schedule.Scheduler, error) {
	if !in.KV {
		scheduler, err := openStore(ctx, s, "schedule", in.storeRef, schedule.Open)
		return scheduler, s.suggestKind(err, "kv", in.storeRef, "add -kv")
	}

	store, err := openStore(ctx, s, "kv", in.storeRef, kv.Open)
	if err != nil {
		return nil, s.suggestKind(err, "schedule", in.storeRef, "omit -kv")
	}
	return store.Scheduler(), nil
}

// suggestKind adds a remedy to the error for a missing store, if a store of another kind has its name. The request
// cannot just use that store, because its rights were checked for the kind that it named.
func (s *Server) suggestKind(err error, kind string, in storeRef, remedy string) error {
	isOther := func(store api.Store) bool { return store.Kind == kind && store.Name == in.Store }
	if !errors.Is(err, stele.ErrTopicNotFound) || !slices.ContainsFunc(s.stores(), isOther) {
		return err
	}
	return noStore(fmt.Sprintf("%v, but a %s has that name: %s", err, storeWords[kind], remedy))
}

type scheduledIn struct {
	schedulerRef
	paging
}

func (s *Server) listScheduled(ctx context.Context, in scheduledIn) (page api.Page[api.Scheduled], _ error) {
	scheduler, err := s.openScheduler(ctx, in.schedulerRef)
	if err != nil {
		return page, err
	}

	read := func(cursor string) (access.Page[schedule.Item], error) {
		found, err := schedule.Internals().List(scheduler, ctx, cursor)
		if err == nil {
			err = s.checkTimers(ctx, found.Items...)
		}
		return found, err
	}
	return pageOf(in.paging, read, func(p *pager[api.Scheduled], it schedule.Item) api.Scheduled {
		return api.Scheduled{
			ID:      it.ID,
			Topic:   it.Topic,
			At:      it.At,
			Repeat:  it.Repeat,
			Last:    it.Last,
			Content: p.content(&it.Record),
		}
	})
}

type idIn struct {
	schedulerRef
	ID string `param:"id,required,private" help:"<ID> of the scheduled record"`
}

func (s *Server) getScheduled(ctx context.Context, in idIn) (api.Scheduled, error) {
	scheduler, err := s.openScheduler(ctx, in.schedulerRef)
	if err != nil {
		return api.Scheduled{}, err
	}

	it, found, err := scheduler.Get(ctx, in.ID)
	if err == nil && !found {
		err = errNoEntry
	}
	if err == nil {
		err = s.checkTimers(ctx, it)
	}
	if err != nil {
		return api.Scheduled{}, err
	}

	content, _ := api.ContentOf(&it.Record, 0)
	return api.Scheduled{
		ID:      it.ID,
		Topic:   it.Topic,
		At:      it.At,
		Repeat:  it.Repeat,
		Last:    it.Last,
		Content: content,
	}, nil
}
