// Package discovery finds the addresses at which a node looks for its cluster, and the name and
// address of its machine.
//
// Source.Run refreshes the addresses on demand. Each lookup has a goroutine of its own, and so has
// each call of the host's callback, which is abandoned if it ignores its context.
package discovery

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/hostcall"
	"github.com/stelelog/stele/internal/network/slowpath"
	"github.com/stelelog/stele/internal/notify"
)

const (
	// MaxAddrs bounds the addresses of one result.
	MaxAddrs = 1024

	// callTimeout limits a call of the host's callback.
	callTimeout = 10 * time.Second
	// refreshWait is how long Recent waits before it returns older addresses.
	refreshWait = time.Second
	// maxCalls bounds the calls of the callback that have not returned.
	maxCalls = 16
)

// Config configures a Source.
type Config struct {
	Join     []string
	Discover func(context.Context) ([]string, error) // may be nil
	// Lookup resolves the names in Join, like net.Resolver.LookupNetIP. If it is nil, they are used as they are.
	Lookup    func(ctx context.Context, network, host string) ([]netip.Addr, error)
	Advertise string
	CheckAddr func(addr string) bool
	Logger    *zap.Logger
}

// A Source lists the addresses of a cluster's nodes. It is safe for concurrent use.
type Source struct {
	cfg       Config
	site      *hostcall.Site
	calls     chan struct{} // has an element for each running call of the callback
	wake      chan struct{} // requests a refresh
	hasDialer bool          // ObserveDialer was called

	mu struct {
		sync.Mutex
		recent    []string
		err       error // of the last refresh
		refreshed notify.Signal
		dialed    map[string]netip.Addr // what the host's Dialer last reached under each address of Join
	}
}

// New returns a Source. It looks nothing up.
func New(cfg Config) *Source {
	cfg.Join = slices.Clone(cfg.Join)
	s := &Source{
		cfg:   cfg,
		site:  hostcall.NewSite(cfg.Logger, "Discover"),
		calls: make(chan struct{}, maxCalls),
		wake:  make(chan struct{}, 1),
	}
	s.mu.dialed = map[string]netip.Addr{}
	return s
}

// List looks the addresses up, within twenty seconds, and returns them sorted. With an error, it returns
// those that it has found nevertheless.
func (s *Source) List(ctx context.Context) ([]string, error) {
	ctx, cancel := context.WithTimeout(ctx, slowpath.MaxStep)
	defer cancel()

	resolved := make([][]string, len(s.cfg.Join))
	errs := make([]error, len(s.cfg.Join))
	var lookups sync.WaitGroup
	for i, addr := range s.cfg.Join {
		lookups.Go(func() { resolved[i], errs[i] = s.resolve(ctx, addr) })
	}
	discovered, err := s.callHost(ctx)
	lookups.Wait()

	addrs, unusable := s.usable(append(slices.Concat(resolved...), discovered...))
	return addrs, errors.Join(append(errs, err, unusable)...)
}

// usable returns at most MaxAddrs distinct and valid addresses, sorted. The error reports that it has
// left others out. It modifies its argument.
func (s *Source) usable(addrs []string) (_ []string, err error) {
	invalid := func(addr string) bool { return !s.cfg.CheckAddr(addr) }
	if i := slices.IndexFunc(addrs, invalid); i >= 0 {
		err = fmt.Errorf("discovery lists %.100q: want an address that peers can dial, such as host:port", addrs[i])
		addrs = slices.DeleteFunc(addrs, invalid)
	}
	slices.Sort(addrs)
	addrs = slices.Compact(addrs)

	if len(addrs) > MaxAddrs {
		// A random choice lets a joining node try all of them in time.
		err = fmt.Errorf("discovery lists %d addresses: want at most %d", len(addrs), MaxAddrs)
		rand.Shuffle(len(addrs), func(i, j int) { addrs[i], addrs[j] = addrs[j], addrs[i] })
		addrs = slices.Sorted(slices.Values(addrs[:MaxAddrs]))
	}
	return addrs, err
}

// callHost calls the callback, and returns when ctx ends even if the callback does not.
func (s *Source) callHost(ctx context.Context) ([]string, error) {
	if s.cfg.Discover == nil {
		return nil, nil
	}
	select {
	case s.calls <- struct{}{}:
	default:
		return nil, fmt.Errorf("%d calls of Config.Discover have not returned", maxCalls)
	}

	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()

	var addrs []string
	done := make(chan error, 1)
	go func() {
		defer func() { <-s.calls }()
		done <- s.site.DoApart(func() (err error) {
			if addrs, err = s.cfg.Discover(ctx); err != nil {
				return fmt.Errorf("the call of Config.Discover failed: %v", err) // its methods are the host's code too
			}
			return nil
		})
	}()

	select {
	case err := <-done:
		return addrs, err
	case <-ctx.Done():
		return nil, errors.New("the call of Config.Discover has not returned in time")
	}
}

// Run serves Recent until ctx ends.
func (s *Source) Run(ctx context.Context) {
	for {
		select {
		case <-s.wake:
		case <-ctx.Done():
			return
		}
		addrs, err := s.List(ctx)

		s.mu.Lock()
		if err != nil { // the earlier addresses may be all that there is
			addrs, _ = s.usable(append(addrs, s.mu.recent...))
		}
		s.mu.recent = addrs
		s.mu.err = err
		s.mu.refreshed.Broadcast()
		s.mu.Unlock()
	}
}

// Recent refreshes the addresses and returns them. If that fails or takes over a second, it returns
// the earlier ones. The caller must not modify the result.
func (s *Source) Recent(ctx context.Context) []string {
	s.mu.Lock()
	refreshed := s.mu.refreshed.Wait()
	s.mu.Unlock()

	notify.Wake(s.wake)
	_ = clock.Sleep(ctx, refreshWait, refreshed) // the caller notices the end of ctx

	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mu.recent
}

// Err returns the error of the last refresh, if any.
func (s *Source) Err() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mu.err
}
