package archive

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"iter"
	"maps"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/request"
	"github.com/stelelog/stele/internal/hostcall"
	"github.com/stelelog/stele/raftlog"
)

// A Store holds immutable objects of up to 16 MiB. A key is a path of letters, digits and hyphens,
// separated by slashes. Its methods are called concurrently, and each must see the effects of the calls
// that have returned, from any node. A call that fails may still take effect.
//
// An error that only a person can end should match fs.ErrPermission if access is denied, fs.ErrInvalid if the
// bucket does not exist, and errors.ErrUnsupported if there are no conditional writes.
type Store interface {
	// Create stores an object durably, whole or not at all. If the key exists, it changes nothing and
	// returns an error that matches fs.ErrExist. It must not modify data.
	Create(ctx context.Context, key string, data []byte) error
	// Get returns an object, which the caller owns, or an error that matches fs.ErrNotExist.
	Get(ctx context.Context, key string) ([]byte, error)
	// List yields the keys that start with prefix, in any order. It may refuse a prefix that does not end with a
	// slash; a history whose marker is missing is then found only by its name.
	List(ctx context.Context, prefix string) iter.Seq2[string, error]
	// Delete removes an object. For a missing one it returns nil or fs.ErrNotExist.
	Delete(ctx context.Context, key string) error
}

// schemes is shared by the process, as the drivers of database/sql are, so that an import can add stores
// to programs that take a location from their command line.
var schemes = struct {
	sync.Mutex
	open map[string]func(context.Context, string) (Store, error)
}{open: map[string]func(context.Context, string) (Store, error){}}

// Register makes [Open] call open for locations that start with scheme and "://". It replaces an
// earlier function for the scheme. Package cloudstore registers its schemes when it is imported.
func Register(scheme string, open func(ctx context.Context, location string) (Store, error)) {
	schemes.Lock()
	defer schemes.Unlock()
	schemes.open[scheme] = open
}

// Open returns the store at a location, which is the path of a directory, or a URL whose scheme has been
// registered. It does not check that the store is reachable. Errors include *stele.InvalidError.
func Open(ctx context.Context, location string) (Store, error) {
	scheme, _, isURL := strings.Cut(location, "://")
	schemes.Lock()
	open := schemes.open[scheme]
	known := slices.Sorted(maps.Keys(schemes.open))
	schemes.Unlock()

	switch {
	case !isURL && location != "":
		return Dir(location), nil
	case open == nil:
		allowed := "a directory; buckets need a program that imports github.com/stelelog/stele/topic/archive/cloudstore"
		if len(known) > 0 {
			allowed = "a directory, or a URL with a scheme of " + strings.Join(known, ", ")
		}
		return nil, &stele.InvalidError{Field: "location", Value: fmt.Sprintf("%.200q", redact(location)), Allowed: allowed}
	}

	store, err := open(ctx, location)
	if err != nil {
		return nil, raftlog.Refused(&storeError{"open", "the store", err})
	}
	return store, nil
}

// A storeError is an error of a store, without the credentials that its text may have.
type storeError struct {
	op, key string
	err     error
}

func (e *storeError) Error() string {
	return fmt.Sprintf("archive: %s %s: %s", e.op, e.key, redact(e.err.Error()))
}

func (e *storeError) Unwrap() error { return e.err }

// isUnusable reports whether an error shows that the store cannot work as it is set up.
func isUnusable(err error) bool {
	e, ok := errors.AsType[*storeError](err)
	if !ok {
		return errors.Is(err, ErrUnsafeStore)
	}
	return errors.Is(e, fs.ErrPermission) || errors.Is(e, fs.ErrInvalid) || errors.Is(e, errors.ErrUnsupported)
}

var (
	urlUser  = regexp.MustCompile(`://[^\s"@?]*@`)
	urlQuery = regexp.MustCompile(`(://[^\s"?]*)\?[^\s"]*`)
)

// redact removes the user information and the query of each URL in text. Passwords and signatures are there.
func redact(text string) string {
	return urlQuery.ReplaceAllString(urlUser.ReplaceAllString(text, "://"), "$1")
}

const (
	// writePatience and readPatience are how long the writer and a reader repeat a failed request.
	writePatience = 3 * time.Second
	readPatience  = 30 * time.Second
	// longPatience replaces writePatience where a failure would waste the work on a large backup.
	longPatience = 5 * time.Minute
	// A request may take requestTimeout, and a second more for each slowestRate bytes.
	requestTimeout = 15 * time.Second
	slowestRate    = 64 << 10
	listTimeout    = 10 * time.Minute
	// maxRequests bounds the calls of a store that have not returned.
	maxRequests = 64
)

// A client calls a store with timeouts and retries. Its errors have the outcome Refused for an
// object that exists or is missing, and otherwise Retry: every request may be repeated.
type client struct {
	store    Store
	patience time.Duration
	site     *hostcall.Site
	slots    chan struct{}
	// expectsDenial makes fs.ErrPermission final. Otherwise it is repeated, since credentials may be being renewed.
	expectsDenial bool
	// stalled, if not nil, gets the error of a request that has failed since a time: after writePatience, and
	// then every maxRetry. If the request then succeeds, it gets nil. Calls are concurrent.
	stalled func(since time.Time, err error)
}

// patient returns a client that waits out an outage.
func (c *client) patient(stalled func(since time.Time, err error)) *client {
	p := *c
	p.patience = longPatience
	p.stalled = stalled
	return &p
}

// impatient returns a client for work that can do without the store.
func (c *client) impatient() *client {
	p := *c
	p.patience = writePatience
	return &p
}

// unlessDenied returns a client that repeats a failed request only if access was not denied.
func (c *client) unlessDenied() *client {
	p := *c
	p.expectsDenial = true
	return &p
}

func newClient(store Store, patience time.Duration) (*client, error) {
	if store == nil {
		return nil, &stele.InvalidError{Field: "store", Value: "nil", Allowed: "a Store"}
	}
	return &client{
		store:    store,
		patience: patience,
		site:     hostcall.NewSite(zap.NewNop(), "archive.Store"),
		slots:    make(chan struct{}, maxRequests),
	}, nil
}

func timeoutFor(bytes int) time.Duration {
	return requestTimeout + time.Duration(bytes/slowestRate)*time.Second
}

// call repeats f until it succeeds or is refused. An attempt that times out is repeated at least once.
func call[T any](
	ctx context.Context,
	c *client,
	op, key string,
	timeout time.Duration,
	f func(context.Context) (T, error),
) (result T, err error) {
	var failing time.Time // monotonic
	due := writePatience  // the next report
	again := func(err error) bool {
		if !request.NotRefused(err) || (c.expectsDenial && errors.Is(err, fs.ErrPermission)) {
			return false
		}

		if failing.IsZero() {
			failing = time.Now()
		}
		lasted := time.Since(failing)
		if c.stalled != nil && lasted >= due {
			due = lasted + maxRetry
			c.stalled(failing, err)
		}
		return lasted < c.patience
	}

	err = request.Retrier{Again: again}.Do(ctx, func() (err error) {
		switch result, err = attempt(ctx, c, timeout, f); {
		case err == nil:
			return nil
		case errors.Is(err, fs.ErrExist), errors.Is(err, fs.ErrNotExist):
			return raftlog.Refused(&storeError{op, key, err})
		}
		return raftlog.Retry(&storeError{op, key, err})
	})

	if due > writePatience && (err == nil || !request.NotRefused(err)) {
		c.stalled(failing, nil)
	}
	return result, err
}

// attempt calls f once, and abandons it when ctx ends or the timeout has passed.
func attempt[T any](ctx context.Context, c *client, timeout time.Duration, f func(context.Context) (T, error)) (none T, _ error) {
	ctx, cancel := clock.CancelAfter(ctx, timeout)
	defer cancel()
	if ctx.Err() != nil {
		return none, context.Cause(ctx)
	}

	select {
	case c.slots <- struct{}{}:
	case <-ctx.Done():
		return none, fmt.Errorf("%d requests have not returned: %w", maxRequests, context.Cause(ctx))
	}

	var result T
	done := make(chan error, 1)
	go func() {
		defer func() { <-c.slots }()
		done <- c.site.Do(func() (err error) { result, err = f(ctx); return err })
	}()

	select {
	case err := <-done:
		return result, err
	case <-ctx.Done():
		return none, context.Cause(ctx)
	}
}

// create may return fs.ErrExist for an object that an earlier attempt of the same call has created.
func (c *client) create(ctx context.Context, key string, data []byte) error {
	_, err := call(ctx, c, "create", key, timeoutFor(len(data)), func(ctx context.Context) (struct{}, error) {
		return struct{}{}, c.store.Create(ctx, key, data)
	})
	return err
}

// ensure creates an object whose key nothing else can have.
func (c *client) ensure(ctx context.Context, key string, data []byte) error {
	if err := c.create(ctx, key, data); !errors.Is(err, fs.ErrExist) {
		return err
	}
	return nil
}

// get reads an object of up to about size bytes.
func (c *client) get(ctx context.Context, key string, size int) ([]byte, error) {
	return call(ctx, c, "read", key, timeoutFor(size), func(ctx context.Context) ([]byte, error) { return c.store.Get(ctx, key) })
}

// list returns the rest of each key that starts with prefix, sorted. It leaves out other programs' objects.
func (c *client) list(ctx context.Context, prefix string) ([]string, error) {
	return call(ctx, c, "list", prefix, listTimeout, func(ctx context.Context) (names []string, _ error) {
		for key, err := range c.store.List(ctx, prefix) {
			if err != nil {
				return nil, err
			}
			if name, ok := strings.CutPrefix(key, prefix); ok && !isForeign(key) {
				names = append(names, name)
			}
		}
		slices.Sort(names)
		return slices.Compact(names), nil
	})
}

func (c *client) delete(ctx context.Context, key string) error {
	_, err := call(ctx, c, "delete", key, requestTimeout, func(ctx context.Context) (struct{}, error) {
		return struct{}{}, c.store.Delete(ctx, key)
	})
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// probe checks that the store refuses to replace an object.
func (c *client) probe(ctx context.Context) error {
	for range 2 { // the first call may be the one that creates the object
		if err := c.create(ctx, probeKey, []byte(magic)); errors.Is(err, fs.ErrExist) {
			return nil
		} else if err != nil {
			return err
		}
	}
	return ErrUnsafeStore
}
