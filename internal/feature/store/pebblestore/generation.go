package pebblestore

import "sync/atomic"

// A generation counts the beginnings and ends of a store's writes, so it is odd during one. It tells
// whether what a reader has seen still holds. It is safe for concurrent use by readers and one writer.
type generation struct{ atomic.Uint64 }

// write calls f, which changes what readers see.
func (g *generation) write(f func() error) error {
	g.Add(1)
	defer g.Add(1)
	return f()
}

// unchangedSince reports whether no write has run since Load returned seen.
func (g *generation) unchangedSince(seen uint64) bool { return seen%2 == 0 && g.Load() == seen }
