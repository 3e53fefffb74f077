package kvstate

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/feature/store/pebblestore"
	"github.com/stelelog/stele/internal/notify"
)

func watchOfPrefix(prefix string) Request {
	return Request{First: prefix, End: string(pebblestore.PrefixEnd([]byte(prefix)))}
}

func TestACommitWakesExactlyTheWatchersOfItsKeys(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	text := func() (s string) {
		for range random.IntN(4) {
			s += []string{"\x00", "a", "b", "\xff"}[random.IntN(4)]
		}
		return s
	}

	// A model says what should have become of a request.
	type model struct {
		Request
		watcher *watcher
		woken   bool
		quiet   uint64
	}
	var all watchers
	var models []*model

	for revision := uint64(1); revision < 10_000; revision++ {
		first := text()
		ranges := []Request{watchOfPrefix(first), {First: first, End: first + "\x00"}, {First: first, End: text()}}
		q := ranges[random.IntN(len(ranges))]
		models = append(models, &model{Request: q, watcher: all.add(q), quiet: revision - 1})

		changed := []string{text() + "a", text() + "\xff", "b" + text()}[:random.IntN(4)]
		all.publish(revision, changed)
		for _, m := range models {
			m.woken = m.woken || slices.ContainsFunc(changed, m.Contains)
			if !m.woken {
				m.quiet = revision
			}
			if m.woken != notify.Closed(m.watcher.woken) {
				t.Fatalf("[%q, %q) after %q: want woken to be %v", m.First, m.End, changed, m.woken)
			}
		}

		// This keeps about a hundred requests.
		if i := random.IntN(100); i < len(models) {
			require.Equal(t, models[i].quiet, all.remove(models[i].watcher))
			models = slices.Delete(models, i, i+1)
		}
	}

	for _, m := range models {
		all.remove(m.watcher)
	}
	require.Empty(t, all.byPrefix)
	require.Empty(t, all.lengths)
}

// A commit looks at every watcher that is listed under a prefix of its key.
func TestWatchersOfOtherKeysShareNoList(t *testing.T) {
	var all watchers
	for i := range 100 {
		key := fmt.Sprintf("user/%d", i)
		all.add(Request{First: key, End: key + "\x00"})
		all.add(watchOfPrefix(fmt.Sprintf("room/%d/", i)))
		all.add(watchOfPrefix("lobby/"))
	}

	require.Len(t, all.byPrefix, 201)
	for prefix, listed := range all.byPrefix {
		require.Len(t, listed, 1, prefix)
	}
}

// BenchmarkPublish commits keys that lie between the watched prefixes.
func BenchmarkPublish(b *testing.B) {
	for _, watches := range []int{1, 100, 5000} {
		for _, keys := range []int{2, 512} {
			b.Run(fmt.Sprintf("watches=%d/keys=%d", watches, keys), func(b *testing.B) {
				var all watchers
				for i := range watches {
					all.add(watchOfPrefix(fmt.Sprintf("room/%05d/", 2*i)))
				}

				var changed []string
				for i := range keys {
					changed = append(changed, fmt.Sprintf("room/%05d/1", 2*i+1))
				}

				for b.Loop() {
					all.publish(1, changed)
				}
			})
		}
	}
}
