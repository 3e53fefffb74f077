package valkeyrie

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/kvtools/valkeyrie"
	"github.com/kvtools/valkeyrie/store"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/lease"
)

// StoreName is the name under which the store is registered.
const StoreName = "stele"

// Config is the configuration for valkeyrie.NewStore, which takes a pointer to it or nil.
type Config struct {
	// Name is that of the key-value store and the set of leases. The default is "valkeyrie".
	Name string
	// Client configures the connection. The endpoints replace its Addrs.
	Client stele.ClientConfig
}

func init() { valkeyrie.Register(StoreName, connect) }

func connect(ctx context.Context, endpoints []string, options valkeyrie.Config) (store.Store, error) {
	cfg, ok := options.(*Config)
	if !ok && options != nil {
		return nil, &store.InvalidConfigurationError{Store: StoreName, Config: options}
	}
	cfg = cmp.Or(cfg, new(Config))

	clientConfig := cfg.Client
	clientConfig.Addrs = endpoints
	client, err := stele.Connect(ctx, clientConfig)
	if err != nil {
		return nil, err
	}

	s, err := New(ctx, client, cmp.Or(cfg.Name, "valkeyrie"))
	if err != nil {
		client.Abort()
		return nil, err
	}
	s.client = client
	return s, nil
}

// A Store implements store.Store. It is safe for concurrent use.
type Store struct {
	keys   *kv.Store
	leases *lease.Set
	client *stele.Node // nil if the node is the caller's

	lifetime context.Context
	close    context.CancelFunc
}

// New returns the store with the given name, and creates it if it does not exist.
func New(ctx context.Context, node *stele.Node, name string) (_ *Store, err error) {
	s := new(Store)
	if s.keys, err = kv.Open(ctx, node, name, kv.Config{}); err != nil {
		return nil, err
	}
	if s.leases, err = lease.Open(ctx, node, name, lease.Config{}); err != nil {
		return nil, err
	}
	s.lifetime, s.close = context.WithCancel(context.Background())
	return s, nil
}

// Close ends the store's watches, locks and keep-alives. It does not close a node given to New.
func (s *Store) Close() error {
	s.close()
	if s.client == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	return s.client.Close(ctx)
}

// translate returns Valkeyrie's own errors, which callers compare with ==.
func translate(err error) error {
	switch {
	case errors.Is(err, kv.ErrNotFound):
		return store.ErrKeyNotFound
	case errors.Is(err, kv.ErrExists):
		return store.ErrKeyExists
	case errors.Is(err, kv.ErrConflict):
		return store.ErrKeyModified
	}
	return err
}

func pairOf(e kv.Entry) *store.KVPair {
	return &store.KVPair{Key: e.Key, Value: e.Value, LastIndex: uint64(e.Revision)}
}

func prefixOf(directory string) string {
	if directory == "" {
		return ""
	}
	return strings.TrimSuffix(directory, "/") + "/"
}

// Get returns a key's value.
func (s *Store) Get(ctx context.Context, key string, _ *store.ReadOptions) (*store.KVPair, error) {
	e, err := s.keys.Get(ctx, key)
	if err != nil {
		return nil, translate(err)
	}
	return pairOf(e), nil
}

// Exists reports whether a key exists.
func (s *Store) Exists(ctx context.Context, key string, _ *store.ReadOptions) (bool, error) {
	_, err := s.keys.Get(ctx, key)
	if errors.Is(err, kv.ErrNotFound) {
		return false, nil
	}
	return err == nil, err
}

// Put sets a key's value.
func (s *Store) Put(ctx context.Context, key string, value []byte, opts *store.WriteOptions) error {
	_, err := s.put(ctx, kv.Put(key, slices.Clone(value)), opts)
	return err
}

// AtomicPut sets a key's value if it is still previous, or absent if that is nil.
func (s *Store) AtomicPut(
	ctx context.Context,
	key string,
	value []byte,
	previous *store.KVPair,
	opts *store.WriteOptions,
) (bool, *store.KVPair, error) {
	expected := kv.Revision(cmp.Or(previous, new(store.KVPair)).LastIndex)
	revision, err := s.put(ctx, kv.Put(key, slices.Clone(value)).If(expected), opts)
	if err != nil {
		return false, nil, err
	}
	return true, pairOf(kv.Entry{Key: key, Value: value, Revision: revision}), nil
}

func (s *Store) put(ctx context.Context, op kv.Op, opts *store.WriteOptions) (kv.Revision, error) {
	opts = cmp.Or(opts, new(store.WriteOptions))
	revision, err := s.keys.Commit(ctx, op.WithTTL(opts.TTL))
	if err == nil && opts.KeepAlive && opts.TTL > 0 {
		go s.keepAlive(s.lifetime, op, opts.TTL, revision)
	}
	return revision, translate(err)
}

// keepAlive repeats a put until stop ends or the key is changed, and returns the last revision
// that it wrote. Watchers see each repetition. After an error, the key expires.
func (s *Store) keepAlive(stop context.Context, put kv.Op, ttl time.Duration, revision kv.Revision) kv.Revision {
	for {
		select {
		case <-stop.Done():
			return revision
		case <-time.After(ttl / 3):
		}

		ctx, cancel := context.WithTimeout(s.lifetime, ttl) // stop would leave the revision unknown
		next, err := s.keys.Commit(ctx, put.WithTTL(ttl).If(revision))
		cancel()
		if err != nil {
			return revision
		}
		revision = next
	}
}

// Delete removes a key, if it exists.
func (s *Store) Delete(ctx context.Context, key string) error { return s.keys.Delete(ctx, key) }

// AtomicDelete removes a key if it is still previous.
func (s *Store) AtomicDelete(ctx context.Context, key string, previous *store.KVPair) (bool, error) {
	if previous == nil || previous.LastIndex == 0 {
		return false, store.ErrPreviousNotSpecified
	}
	err := s.keys.DeleteIf(ctx, key, kv.Revision(previous.LastIndex))
	return err == nil, translate(err)
}

// List returns the keys in a directory, at any depth. If there are none, the directory must
// exist as a key.
func (s *Store) List(ctx context.Context, directory string, _ *store.ReadOptions) ([]*store.KVPair, error) {
	pairs, _, err := s.list(ctx, prefixOf(directory))
	if err == nil && len(pairs) == 0 && strings.Trim(directory, "/") != "" {
		_, err = s.Get(ctx, strings.TrimSuffix(directory, "/"), nil)
	}
	if err != nil {
		return nil, err
	}
	return pairs, nil
}

// list returns the keys with a prefix, and the revision after which to watch them.
func (s *Store) list(ctx context.Context, prefix string) (pairs []*store.KVPair, first kv.Revision, _ error) {
	pairs = []*store.KVPair{}
	for cfg := (kv.ListConfig{}); ; {
		page, err := s.keys.List(ctx, prefix, cfg)
		for _, e := range page.Entries {
			pairs = append(pairs, pairOf(e))
		}

		first = cmp.Or(first, page.Revision)
		cfg.After = page.Next
		if cfg.After == "" {
			return pairs, first, err
		}
	}
}

// DeleteTree removes the keys in a directory, atomically if there are at most 1,000.
func (s *Store) DeleteTree(ctx context.Context, directory string) error {
	pairs, _, err := s.list(ctx, prefixOf(directory))
	for chunk := range slices.Chunk(pairs, 1000) {
		var ops []kv.Op
		for _, p := range chunk {
			ops = append(ops, kv.Delete(p.Key))
		}
		if err == nil {
			_, err = s.keys.Commit(ctx, ops...)
		}
	}
	return err
}
