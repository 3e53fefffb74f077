package kvstate

import (
	"bytes"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

func (p *putter) getMany(limit int, keys ...string) Response {
	response, err := p.s.Query(p.t.Context(), Request{Type: RequestGetMany, Keys: keys, Limit: limit}.Encode())
	require.NoError(p.t, err)

	r, err := DecodeResponse(response)
	require.NoError(p.t, err)
	return r
}

// putAll gives keys the same value, in one commit.
func (p *putter) putAll(value []byte, keys ...string) {
	c := Command{Type: CommandCommit}
	for _, key := range keys {
		c.Ops = append(c.Ops, Op{Action: ActionPut, Key: key, Value: value})
	}
	p.apply(c.Encode())
}

func TestManyKeysKeepTheirOrder(t *testing.T) {
	p := newPutter(t, simfs.New(1), "db", 128<<20)
	require.Equal(t, []Item{{Key: "a", Value: []byte{}}}, p.getMany(0, "a").Items, "in a new store")

	for _, key := range []string{"a", "ab", "c"} {
		p.putAll([]byte(strings.ToUpper(key)), key)
	}

	r := p.getMany(0, "c", "b", "a", "c", "ab", "z")
	var got []string
	for _, it := range r.Items {
		got = append(got, fmt.Sprintf("%s=%s", it.Key, it.Value))
	}
	require.Equal(t, []string{"c=C", "b=", "a=A", "c=C", "ab=AB", "z="}, got)
	require.Equal(t, p.s.meta.revision, r.Revision)
	require.Equal(t, p.s.meta.revision, p.getMany(0).Revision, "without keys")
}

func TestManyKeysAreReadAtOneRevision(t *testing.T) {
	p := newPutter(t, simfs.New(1), "db", 128<<20)
	p.putAll(nil, "a", "z")

	var writer sync.WaitGroup
	var done atomic.Bool
	defer writer.Wait()
	writer.Go(func() {
		defer done.Store(true)
		for range 500 {
			p.putAll(nil, "a", "z")
		}
	})

	for same := true; same && !done.Load(); {
		r := p.getMany(0, "z", "a")
		same = assert.Equal(t, []uint64{r.Revision, r.Revision}, []uint64{r.Items[0].Revision, r.Items[1].Revision})
	}
}

func TestTheLimitCountsKeysAndValues(t *testing.T) {
	p := newPutter(t, simfs.New(1), "db", 128<<20)
	p.putAll(make([]byte, 1022), "a")

	require.Len(t, p.getMany(1, "a", "b").Items, 2)
	require.Equal(t, StatusMore, p.getMany(1, "a", "bb").Status)
	require.Equal(t, StatusMore, p.getMany(1, strings.Repeat("b", 1025)).Status, "no key is found")
}

// onDisk returns a store with 64 keys whose values are in a block each, and not in the cache. Reading such a block takes
// the given time, and is counted.
func onDisk(t *testing.T, readTime time.Duration) (_ *putter, keys []string, reads *atomic.Int64) {
	const valueBytes = 8 << 10
	fs := simfs.New(1)
	p := newPutter(t, fs, "db", 16<<20)

	for i := range 64 {
		keys = append(keys, fmt.Sprintf("%02d", i))
	}
	value := make([]byte, valueBytes)
	_, _ = p.random.Read(value) // never fails
	p.putAll(value, keys...)

	// Later writes push the keys out of the memtables.
	for range 3 {
		p.putAll(bytes.Repeat([]byte{1}, 256<<10), "later")
	}
	virtual.Sleep(time.Second)

	reads = new(atomic.Int64)
	fs.SetHook(func(op simfs.Op) error {
		if op.Kind == simfs.OpRead && op.Length >= valueBytes {
			reads.Add(1)
			time.Sleep(readTime)
		}
		return nil
	})
	return p, keys, reads
}

func TestABatchStopsReadingAtItsLimit(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		p, keys, reads := onDisk(t, 0)

		r := p.getMany(20, keys...)
		require.Equal(t, StatusMore, r.Status)
		require.Empty(t, r.Items)
		require.EqualValues(t, 3, reads.Load())
	})
}

func TestOnlyABatchThatWaitsForTheDiskIsRefused(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		p, keys, reads := onDisk(t, time.Millisecond)

		require.Len(t, p.getMany(MaxLimit, keys[:maxSlowKeys]...).Items, maxSlowKeys, "a few slow keys")

		reads.Store(0)
		require.Equal(t, StatusMore, p.getMany(MaxLimit, keys...).Status)
		require.EqualValues(t, maxSlowKeys+1, reads.Load())

		require.Len(t, p.getMany(0, keys...).Items, len(keys), "GetMany has no other way to read its keys")
	})

	virtual.Test(t, func(t *testing.T) {
		p, keys, _ := onDisk(t, slowKey/2)
		require.Len(t, p.getMany(MaxLimit, keys...).Items, len(keys), "a fast disk")
	})
}
