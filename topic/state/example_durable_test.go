package state_test

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/cockroachdb/pebble/v2"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/state"
)

const positionKey = "position"

// Visits counts the visits of each page in Pebble. With SQL or bbolt, a transaction takes the batch's place.
type Visits struct {
	db    *pebble.DB
	batch *pebble.Batch // the changes since the last Commit; all reads go through it
}

var _ state.Durable = (*Visits)(nil) // a misspelled method would otherwise go unnoticed

func NewVisits(db *pebble.DB) *Visits { return &Visits{db: db, batch: db.NewIndexedBatch()} }

// get returns nil for an absent key.
func (v *Visits) get(key string) ([]byte, error) {
	value, closer, err := v.batch.Get([]byte(key))
	if errors.Is(err, pebble.ErrNotFound) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	defer closer.Close()
	return bytes.Clone(value), nil
}

// Apply counts a visit of the page that the command names.
func (v *Visits) Apply(e state.Entry) (count int, _ error) {
	key := "page/" + string(e.Command)
	value, err := v.get(key)
	if value != nil {
		_, err = fmt.Sscan(string(value), &count)
	}
	if err != nil {
		return 0, state.Fail(err) // a plain error would skip the command on this node alone
	}

	count++
	if err := v.batch.Set([]byte(key), fmt.Append(nil, count), nil); err != nil {
		return 0, state.Fail(err)
	}
	return count, nil
}

func (v *Visits) Position() ([]byte, error) { return v.get(positionKey) }

// Commit need not sync, because Stele applies again what a crash loses.
func (v *Visits) Commit(position []byte) error {
	if err := v.batch.Set([]byte(positionKey), position, nil); err != nil {
		return err
	}
	defer v.batch.Reset()
	return v.batch.Commit(pebble.NoSync)
}

// Snapshot opens an iterator, which does not see later commits. It leaves out the position.
func (v *Visits) Snapshot() (io.WriterTo, error) {
	pages, err := v.db.NewIter(&pebble.IterOptions{LowerBound: []byte("page/"), UpperBound: []byte("page0")})
	return visitsSnapshot{pages}, err
}

type visitsSnapshot struct{ *pebble.Iterator } // Stele calls its Close

func (s visitsSnapshot) WriteTo(w io.Writer) (total int64, _ error) {
	for s.First(); s.Valid(); s.Next() {
		n, err := fmt.Fprintf(w, "%x %x\n", s.Key(), s.Value())
		total += int64(n)
		if err != nil {
			return total, err
		}
	}
	return total, s.Error()
}

// Restore takes effect at the next Commit. For state that exceeds memory, delete the position first, and commit in parts.
func (v *Visits) Restore(r io.Reader) error {
	v.batch.Reset() // an earlier attempt may have failed halfway
	if err := v.batch.DeleteRange([]byte("page/"), []byte("page0"), nil); err != nil {
		return err
	}

	lines := bufio.NewScanner(r)
	lines.Buffer(nil, 32<<20) // the largest command, in hexadecimal
	for lines.Scan() {
		var key, value []byte
		if _, err := fmt.Sscanf(lines.Text(), "%x %x", &key, &value); err != nil {
			return errors.Join(lines.Err(), err)
		}
		if err := v.batch.Set(key, value, nil); err != nil {
			return err
		}
	}
	return lines.Err()
}

// A machine on a database resumes where it stopped.
func ExampleDurable() {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "stele")
	check(err)
	defer os.RemoveAll(dir)
	node, err := stele.Open(ctx, stele.Config{Dir: filepath.Join(dir, "stele")})
	check(err)
	defer node.Shutdown(ctx)

	// A database resumes at its position. One that is new or far behind restores a snapshot.
	for _, database := range []string{"first", "first", "second", "second", "second", "first"} {
		db, err := pebble.Open(filepath.Join(dir, database), nil)
		check(err)
		replica, err := state.Open(ctx, node, "visits", NewVisits(db), state.Config{})
		check(err)

		count, err := replica.Propose(ctx, []byte("home"))
		check(err)
		fmt.Print(count, " ")

		check(replica.Snapshot(ctx))
		check(replica.Close(ctx)) // before its database
		check(db.Close())
	}
	// Output: 1 2 3 4 5 6
}
