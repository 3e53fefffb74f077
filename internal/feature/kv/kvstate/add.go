package kvstate

import (
	"encoding/binary"
	"errors"
	"strconv"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/feature/store/pebblestore"
)

// An Addition is the value of an op with ActionAdd.
type Addition struct {
	By    int64
	Least int64 // the lowest sum that is allowed
}

// Encode returns the op's value.
func (a Addition) Encode() []byte {
	return binary.AppendVarint(binary.AppendVarint(nil, a.By), a.Least)
}

// DecodeAddition decodes the result of Addition.Encode.
func DecodeAddition(b []byte) (Addition, error) {
	d := codec.NewDecoder(b, errMalformed)
	a := Addition{By: d.Varint(), Least: d.Varint()}
	return a, d.End()
}

// Apply returns the integer that a key has after the addition. An absent key counts as 0. If the status is not
// StatusOK, it returns the integer that the key had before, or 0 if it had none.
func (a Addition) Apply(value []byte, exists bool) (int64, Status) {
	var old int64
	var err error
	if exists {
		old, err = strconv.ParseInt(string(value), 10, 64)
	}

	sum := old + a.By
	wrapped := (sum < old) != (a.By < 0)
	switch {
	case errors.Is(err, strconv.ErrRange):
		return 0, StatusOverflow
	case err != nil:
		return 0, StatusNotInteger
	case wrapped:
		return old, StatusOverflow
	case sum < a.Least:
		return old, StatusBelowBound
	}
	return sum, StatusOK
}

// Sums returns the result of each ActionAdd of the commit to which r responds, in order. If one has failed, it
// returns only the integer that its key had.
func (r Response) Sums() (sums []int64) {
	for _, it := range r.Items {
		if it.Action == ActionAdd {
			sum, _ := strconv.ParseInt(string(it.Value), 10, 64) // sumItem has written it
			sums = append(sums, sum)
		}
	}
	return sums
}

func sumItem(n int64) Item { return Item{Action: ActionAdd, Value: strconv.AppendInt(nil, n, 10)} }

// resolveAdditions replaces the value of each ActionAdd with its sum, or returns why one has none. Each sees the
// ops before it.
func resolveAdditions(b *pebblestore.Batch, ops []Op) (r Response, err error) {
	lastWrite := map[string]*Op{}
	for i := range ops {
		op := &ops[i]
		if op.Action == ActionAdd {
			var value []byte
			var exists bool
			if before := lastWrite[op.Key]; before != nil {
				value, exists = before.Value, before.Action != ActionDelete
			} else if value, exists, err = storedValue(b, op.Key); err != nil {
				return Response{}, err
			}

			addition, _ := DecodeAddition(op.Value) // decodeCommand has checked it
			n, status := addition.Apply(value, exists)
			sum := sumItem(n)
			if status != StatusOK {
				return Response{Status: status, Index: i, Items: []Item{sum}}, nil
			}
			op.Value = sum.Value
			r.Items = append(r.Items, sum)
		}

		if op.Writes() {
			lastWrite[op.Key] = op
		}
	}
	return r, nil
}

// storedValue returns a key's value, including the commands since the last Commit.
func storedValue(b *pebblestore.Batch, key string) (value []byte, exists bool, _ error) {
	stored := b.Get(itemKey(key))
	if stored == nil {
		return nil, false, nil
	}

	it, err := storedItem(key, stored)
	return it.Value, true, err
}
