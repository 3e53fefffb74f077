package kv

import (
	"math"

	"github.com/stelelog/stele/internal/feature/kv/kvstate"
	"github.com/stelelog/stele/internal/invalid"
)

// Add returns an Op that adds n, which may be negative, to the decimal integer in a key, such as "-42". An absent key
// counts as 0. The key keeps its TTL, and watchers see a put of the sum. An Add sees the ops before it in its commit.
//
// The store computes the sum when it applies the commit, so additions to one key do not conflict with each other.
// If the key holds no such integer or the sum does not fit an int64, the commit changes nothing and returns an *AddError.
//
// A commit adds once, also through leader changes. But if you repeat it after the outcome Unknown, it may add twice.
// To make that safe, let it also create a key for the request with If(0).
//
// Add needs cluster version 13. A client needs the right to view the store, as well as to write it.
func Add(key string, n int64) Op {
	addition := kvstate.Addition{By: n, Least: math.MinInt64}
	return Op{op: kvstate.Op{Action: kvstate.ActionAdd, Key: key, Value: addition.Encode()}}
}

// AtLeast returns an [Add] whose commit changes nothing and fails with [ErrBelowBound] if the sum would be below least.
func (o Op) AtLeast(least int64) Op {
	if !o.adds() {
		return o.notAnAdd("AtLeast")
	}

	addition := additionOf(o.op)
	addition.Least = least
	o.op.Value = addition.Encode()
	return o
}

// Into returns an [Add] that stores the key's new value in *sum, before the call that commits it returns nil. In a
// transaction, that is after the function has returned. Without a successful commit, *sum is not changed.
//
// [Store.Once] refuses it, because a job that comes again commits nothing, and would go on without the sum.
func (o Op) Into(sum *int64) Op {
	if !o.adds() {
		return o.notAnAdd("Into")
	}

	o.sum = sum
	return o
}

func (o Op) adds() bool { return o.op.Action == kvstate.ActionAdd }

func (o Op) notAnAdd(method string) Op {
	if o.err == nil {
		o.err = invalid.Field("an Op with "+method, "not an Add", "the result of kv.Add")
	}
	return o
}

func additionOf(op kvstate.Op) kvstate.Addition {
	addition, _ := kvstate.DecodeAddition(op.Value) // Add has encoded it
	return addition
}

// deliverSums passes the results of the additions among ops to their callers.
func deliverSums(ops []Op, sums []int64) {
	for _, o := range ops {
		if len(sums) == 0 {
			return
		}
		if o.adds() {
			if o.sum != nil {
				*o.sum = sums[0]
			}
			sums = sums[1:]
		}
	}
}

// addError returns the error of an addition to a key that had a value.
func addError(key string, value int64, status kvstate.Status) error {
	e := &AddError{Key: key, Value: value, Err: ErrNotInteger}
	switch status {
	case kvstate.StatusOverflow:
		e.Err = ErrOverflow
	case kvstate.StatusBelowBound:
		e.Err = ErrBelowBound
	}
	return e
}
