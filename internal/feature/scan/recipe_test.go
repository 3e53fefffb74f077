package scan_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele"
)

// Totals is a view of a topic of sales: the number of items sold, by key.
type Totals struct {
	Topic string
	Root  string // has a directory for the saved views of each topic, and nothing else

	current atomic.Pointer[totalsView] // nil unless a reader is open
}

// A totalsView is a reader together with the state that it builds.
type totalsView struct {
	reader *stele.TopicReader

	mu    sync.RWMutex
	state totalsState
}

// A totalsState is saved in one piece, so that the cursor always matches the totals.
type totalsState struct {
	Cursor stele.Cursor
	Sold   map[string]int
}

// Run keeps the view current until the node closes or ctx ends. After any other error, it tries again.
//
// The view is not ready meanwhile. What happens next depends on the cause:
//
//   - A record breaks the view: Run tries it again, until a build handles or ignores it.
//   - The topic is deleted: Run keeps its files, and waits for the topic to return.
//   - The topic is restored or created again, a forced recovery loses records, or a tombstone is missed:
//     Run renames the file and builds a new view. If that would be incomplete, it leaves the file alone.
//   - Retention has passed the cursor (*OutOfRangeError): copy a newer file from another node.
//
// If a topic that has lost its first records is restored or recovered, no complete view can be built. The
// saved one may have records that the topic lacks. To keep it, give it a new cursor:
//
//   - After a forced recovery, open a reader with the saved cursor and without RequireComplete, read up to
//     the end, and save the view again.
//   - After a restore, and before any producer resumes, open a reader at FromEnd, and save its cursor with
//     the view. This is right only if the view had all of the backup's records.
func (t *Totals) Run(ctx context.Context, node *stele.Node) {
	for rebuild := false; ; {
		err := t.follow(ctx, node, rebuild)
		if errors.Is(err, stele.ErrClosed) {
			return
		}
		log.Printf("the view is not ready: %v", err)

		// These errors mean that the saved view no longer fits the topic.
		_, stale := errors.AsType[*stele.StaleCursorError](err)
		rebuild = !rebuild && (stale || errors.Is(err, stele.ErrIncomplete) || errors.Is(err, stele.ErrMissedDelete))

		select {
		case <-time.After(5 * time.Second):
		case <-ctx.Done():
			return
		}
	}
}

// follow continues the saved view, or builds a new one, until the first error.
func (t *Totals) follow(ctx context.Context, node *stele.Node, rebuild bool) (err error) {
	view := &totalsView{state: totalsState{Sold: map[string]int{}}}
	if !rebuild {
		if err := t.load(&view.state); err != nil {
			return err
		}
	}

	view.reader, err = node.NewTopicReader(ctx, stele.TopicReaderConfig{
		Topics:          []string{t.Topic},
		Cursor:          view.state.Cursor,
		RequireComplete: true,
	})
	if err != nil {
		return err
	}
	defer view.reader.Close()

	// Keep the old view. It may be the only trace of records that the topic has lost.
	if rebuild {
		old := fmt.Sprintf("%s.%d", t.path(), time.Now().Unix())
		if err := os.Rename(t.path(), old); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}

	t.current.Store(view)
	defer t.current.Store(nil)

	for {
		if err := view.applyFor(ctx, 10*time.Second); err != nil {
			return err // Do not save: the cursor is already past a record that has failed.
		}
		if err := t.save(view); err != nil {
			return err
		}
	}
}

// applyFor applies records until d has passed.
func (v *totalsView) applyFor(ctx context.Context, d time.Duration) error {
	period, cancel := context.WithTimeout(ctx, d)
	defer cancel()

	for record, err := range v.reader.Records(period) {
		if errors.Is(err, context.DeadlineExceeded) && ctx.Err() == nil {
			break
		} else if err != nil {
			return err
		}

		sold, err := strconv.Atoi(string(record.Value))
		if err != nil {
			return fmt.Errorf("partition %d, offset %d: %w", record.Partition, record.Offset, err)
		}

		v.mu.Lock()
		v.state.Sold[string(record.Key)] += sold
		v.mu.Unlock()
	}
	return nil
}

// ServeHTTP returns the total of a key, or 503 if the view is not ready.
func (t *Totals) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	ctx, cancel := context.WithTimeout(r.Context(), 2*time.Second)
	defer cancel()

	view := t.current.Load()
	if view == nil {
		http.Error(w, "the view is not ready", http.StatusServiceUnavailable)
		return
	}
	if err := view.reader.WaitCaughtUp(ctx); err != nil {
		http.Error(w, err.Error(), stele.HTTPStatus(err))
		return
	}

	view.mu.RLock()
	sold := view.state.Sold[r.URL.Query().Get("key")]
	view.mu.RUnlock()
	fmt.Fprintln(w, sold)
}

func (t *Totals) path() string { return filepath.Join(t.Root, t.Topic, "totals") }

func (t *Totals) load(state *totalsState) error {
	data, err := os.ReadFile(t.path())
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	return json.Unmarshal(data, state)
}

// save replaces the file atomically. If a crash undoes that, the view continues from the older file.
// It also runs while the topic is idle, so that retention cannot remove the last records before they are
// saved. If it takes over a second, WaitCaughtUp fails until it ends, so write a large view from a copy in
// the background.
func (t *Totals) save(view *totalsView) error {
	cursor := view.reader.Cursor()
	if cursor == view.state.Cursor {
		return nil
	}
	view.state.Cursor = cursor

	if err := os.MkdirAll(filepath.Dir(t.path()), 0o700); err != nil {
		return err
	}
	file, err := os.Create(t.path() + ".new")
	if err != nil {
		return err
	}
	if err := errors.Join(json.NewEncoder(file).Encode(&view.state), file.Sync(), file.Close()); err != nil {
		return err
	}
	return os.Rename(file.Name(), t.path())
}

// RemoveViews deletes all saved views in root, old ones included, except for those of the given topics.
// Stop a topic's Run first. Call it at every start too, because the node may have been down when a topic
// was given up.
//
// Keep your own list of the topics that are in use. A topic that is merely missing may be in the middle of a
// restore.
func RemoveViews(root string, keep []string) error {
	dirs, err := os.ReadDir(root)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}

	for _, dir := range dirs {
		if slices.Contains(keep, dir.Name()) {
			continue
		}
		if err := os.RemoveAll(filepath.Join(root, dir.Name())); err != nil {
			return err
		}
	}
	return nil
}
