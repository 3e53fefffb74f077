package cloudstore

import (
	"context"
	"errors"
	"io/fs"
	"iter"
	"net/url"
	"sync"

	"gocloud.dev/blob"

	"github.com/stelelog/stele/topic/archive"
)

// The SDKs choose their source of credentials when a bucket is opened, and keep that choice. A file that a sidecar
// writes a moment later would stay unused until a restart. A store therefore opens its bucket again after each
// failure, until a request has succeeded. From then on the bucket stays open for the life of the process.

// credentialChecks return why a URL of their scheme cannot be opened now. An SDK's file may add one at init.
var credentialChecks = map[string]func(context.Context, *url.URL) error{}

// errNotYet marks the error of a check that may pass later.
var errNotYet = errors.New("the credentials are not usable yet")

// A reopener is the store at a URL. It is safe for concurrent use.
type reopener struct {
	open func() (*blob.Bucket, error)

	mu struct {
		sync.Mutex
		current *opened // nil if the next request must open the bucket
		proven  bool    // a request to current has succeeded
	}
}

// An opened is a bucket with its requests in progress.
type opened struct {
	store
	requests sync.WaitGroup // Add only while it is current
}

// openStore returns the store at a URL, which must not be modified afterwards.
func openStore(ctx context.Context, u *url.URL) (archive.Store, error) {
	ctx = context.WithoutCancel(ctx) // credentials may keep the context
	r := &reopener{open: func() (*blob.Bucket, error) {
		if check := credentialChecks[u.Scheme]; check != nil {
			if err := check(ctx, u); err != nil {
				return nil, err
			}
		}
		return blob.OpenBucket(ctx, u.String())
	}}

	// Other errors, such as an unknown parameter, would never end.
	if err := r.openLocked(); err != nil && !errors.Is(err, errNotYet) {
		return nil, err
	}
	return r, nil
}

func (r *reopener) openLocked() error {
	bucket, err := r.open()
	if err == nil {
		r.mu.current = &opened{store: store{bucket}}
	}
	return err
}

// do makes a request.
func (r *reopener) do(request func(store) error) error {
	bucket, err := r.acquire()
	if err != nil {
		return opaque(err)
	}
	defer bucket.requests.Done()

	err = request(bucket.store)
	r.note(bucket, err == nil || errors.Is(err, fs.ErrExist) || errors.Is(err, fs.ErrNotExist))
	return err
}

// acquire returns the bucket, with one more request in progress.
func (r *reopener) acquire() (*opened, error) {
	r.mu.Lock()
	defer r.mu.Unlock()

	if r.mu.current == nil {
		if err := r.openLocked(); err != nil {
			return nil, err
		}
	}
	r.mu.current.requests.Add(1)
	return r.mu.current, nil
}

// note takes the result of a request, and gives up a bucket that has never worked.
func (r *reopener) note(bucket *opened, succeeded bool) {
	r.mu.Lock()
	defer r.mu.Unlock()

	if bucket != r.mu.current || r.mu.proven {
		return
	}
	if succeeded {
		r.mu.proven = true
		return
	}

	r.mu.current = nil
	go func() {
		bucket.requests.Wait()
		_ = bucket.bucket.Close() // nothing uses it any more
	}()
}

func (r *reopener) Create(ctx context.Context, key string, data []byte) error {
	return r.do(func(s store) error { return s.Create(ctx, key, data) })
}

func (r *reopener) Get(ctx context.Context, key string) (data []byte, err error) {
	err = r.do(func(s store) (err error) {
		data, err = s.Get(ctx, key)
		return err
	})
	return data, err
}

func (r *reopener) Delete(ctx context.Context, key string) error {
	return r.do(func(s store) error { return s.Delete(ctx, key) })
}

func (r *reopener) List(ctx context.Context, prefix string) iter.Seq2[string, error] {
	return func(yield func(string, error) bool) {
		err := r.do(func(s store) error {
			for key, err := range s.List(ctx, prefix) {
				if err != nil || !yield(key, nil) {
					return err
				}
			}
			return nil
		})
		if err != nil {
			yield("", err)
		}
	}
}
