package kvstate

import (
	"crypto/sha256"
	"hash"
	"slices"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/feature/store/pebblestore"
)

// A transaction that has listed keys commits on the condition that their range still has the same keys with the same
// revisions. The condition holds a digest of those.
//
// Their count and highest revision would be enough within one history, since any write raises the highest revision.
// But a restore or a forced recovery between the listing and the commit can bring back a key that had been deleted.
// If another old key is then deleted, both numbers are as before.

// A Range is the value of an op with ActionCheckRange. It is comparable.
type Range struct {
	bounds
	count  int // of its keys; at most MaxOps in all ranges of a command
	digest [16]byte
}

// RangeOf returns the part of a listing that begins where its request does, and ends with the key last. If last is
// empty, it ends where the request does. ok is false if the page ends before that.
func RangeOf(q Request, page Response, last string) (_ Range, ok bool) {
	r := Range{bounds: q.bounds()}
	switch {
	case last != "" && q.Backward():
		r.first = last
	case last != "":
		r.end = last + "\x00"
	}

	items := slices.DeleteFunc(slices.Clone(page.Items), func(it Item) bool { return !r.contains(it.Key) })
	passesLast := len(items) < len(page.Items)
	endsAtLast := len(items) > 0 && items[len(items)-1].Key == last

	if q.Backward() {
		slices.Reverse(items)
	}
	d := newRangeDigest()
	for _, it := range items {
		d.add(it)
	}
	r.count = d.count
	r.digest = d.sum()
	return r, page.Status == StatusOK || passesLast || endsAtLast
}

// Count returns the number of keys in r.
func (r Range) Count() int { return r.count }

// Contains reports whether a key would be in r.
func (r Range) Contains(key string) bool { return r.contains(key) }

// Op returns the condition that r is unchanged. If it fails, the commit's claim joins the line of the given key.
func (r Range) Op(line string) Op {
	return Op{Action: ActionCheckRange, Key: line, Value: r.encode()}
}

// Line returns the key in whose line the transactions wait that list what q does; see turns.go.
func (q *Request) Line() string { return shorten(q.First) }

func (r Range) encode() []byte {
	b := codec.AppendBool(codec.AppendBytes(codec.AppendBytes(nil, r.first), r.end), r.hides)
	return append(codec.AppendUvarints(b, r.count), r.digest[:]...)
}

func decodeRange(b []byte) (Range, error) {
	d := codec.NewDecoder(b, errMalformed)
	var r Range
	r.first = d.String(MaxKey + 1)
	r.end = d.String(MaxKey + 1)
	r.hides = d.Bool()
	r.count = int(d.UvarintMax(MaxOps))
	d.Fill(r.digest[:])
	return r, d.End()
}

// A rangeDigest computes Range.digest from items in the order of their keys.
type rangeDigest struct {
	hash   hash.Hash
	count  int
	buffer []byte
}

func newRangeDigest() *rangeDigest { return &rangeDigest{hash: sha256.New()} }

func (d *rangeDigest) add(it Item) {
	d.buffer = codec.AppendUvarints(codec.AppendBytes(d.buffer[:0], it.Key), it.Revision)
	d.hash.Write(d.buffer)
	d.count++
}

func (d *rangeDigest) sum() [16]byte { return [16]byte(d.hash.Sum(nil)) }

// scanRange calls f with the items that the range of an op has now, and returns the op's Range. It stops after
// one item more than that had, so the work is bounded however many keys were added.
func scanRange(b *pebblestore.Batch, op Op, f func(Item)) (r Range, err error) {
	r, _ = decodeRange(op.Value) // decodeCommand has checked it

	seen := 0
	r.scan(b.Scan, false, func(key, stored []byte) bool {
		var it Item
		if it, err = storedItem(string(key[1:]), stored); err == nil {
			f(it)
		}
		seen++
		return err == nil && seen <= r.count
	})
	return r, err
}

// rangeHolds evaluates an op with ActionCheckRange.
func rangeHolds(b *pebblestore.Batch, op Op) (bool, error) {
	now := newRangeDigest()
	then, err := scanRange(b, op, now.add)
	return now.count == then.count && now.sum() == then.digest, err
}

// findOverdueInRanges is like findOverdue, for the ranges among ops.
func findOverdueInRanges(b *pebblestore.Batch, ops []Op, now int64) (found []Item, err error) {
	for i := 0; i < len(ops) && found == nil && err == nil; i++ {
		if ops[i].Action != ActionCheckRange {
			continue
		}
		_, err = scanRange(b, ops[i], func(it Item) {
			if found == nil && hasPassed(it.Expiry, now) {
				found = []Item{{Key: it.Key, Revision: it.Revision}}
			}
		})
	}
	return found, err
}

// readTogether responds to a RequestTogether.
func readTogether(r *pebblestore.Reader, q Request) (Response, error) {
	all, err := readKeys(r, Request{Keys: q.Keys})
	if err != nil || all.Status != StatusOK {
		return all, err
	}

	size := sizeOf(all.Items)
	for _, list := range q.Lists {
		page, err := readPage(r, list)
		if size += sizeOf(page.Items); err != nil || size > MaxBytes {
			return Response{Status: StatusMore}, err
		}

		all.Items = append(all.Items, page.Items...)
		all.Items = append(all.Items, Item{Revision: uint64(page.Status)})
	}
	return all, nil
}

func sizeOf(items []Item) (size int) {
	for i := range items {
		size += items[i].Size()
	}
	return size
}

// Parts splits the response to a RequestTogether with a number of keys into their items, and a page for each listing.
func (r Response) Parts(keys int) (items []Item, pages []Response) {
	keys = min(keys, len(r.Items))
	start := keys
	for i := keys; i < len(r.Items); i++ {
		if end := r.Items[i]; end.Key == "" {
			pages = append(pages, Response{Status: Status(end.Revision), Revision: r.Revision, Items: r.Items[start:i]})
			start = i + 1
		}
	}
	return r.Items[:keys], pages
}
