package storage_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/storage"
)

// randomly runs one seed of a random program with random faults.
func randomly(seed uint64, cfg storage.Config) error {
	return newCrashSim(seed, cfg, 4).run(120)
}

// Choices of crashSim.frame.
const (
	create = iota
	destroy
	setAside
	reset
	appendSome
)

// script is a short run that covers all journal operations. Fault n hits the nth.
func script(w *crashSim) error {
	steps := []func() error{
		w.open,
		w.rounds(create, create, create, create, appendSome, appendSome, appendSome),
		w.applySome, w.applySome,
		w.rotation(appendSome, appendSome),
		w.checkpoint,
		w.rounds(appendSome, create, destroy, appendSome, appendSome),
		w.applySome, w.applySome,
		w.rotation(appendSome, setAside),
		w.rounds(create, appendSome, appendSome, appendSome, appendSome),
		w.checkpoint,
		w.applySome,
		w.rotation(appendSome, reset),
		w.rounds(appendSome, reset, appendSome, appendSome),
		w.mark,
	}
	for _, step := range steps {
		if err := step(); err != nil {
			return err
		}
	}
	return nil
}

func (w *crashSim) rounds(choices ...int) func() error {
	return func() error {
		for w.force = choices; len(w.force) > 0; {
			if err := w.round(false); err != nil {
				return err
			}
		}
		return nil
	}
}

func (w *crashSim) rotation(choices ...int) func() error {
	return func() error {
		w.force = choices
		return w.round(true)
	}
}

func injected(err error) bool {
	return errors.Is(err, simfs.ErrCrashed) || errors.Is(err, errInjected)
}

// everywhere injects a fault at each operation of the script, then crashes each operation of
// the following Open, and checks that no acknowledged data is lost.
func everywhere(seed uint64, cfg storage.Config, every int64) error {
	return everywhereIn(script, seed, cfg, every)
}

func everywhereIn(script func(*crashSim) error, seed uint64, cfg storage.Config, every int64) error {
	for n := 1 + int64(seed)%every; ; n += every {
		for _, fault := range []error{simfs.ErrCrashed, errInjected} {
			w := newCrashSim(seed, cfg, 8)
			w.setFault(func(op simfs.Op) error {
				if op.Seq == n && (fault != errInjected || op.Kind == simfs.OpSync || op.Kind == simfs.OpWrite) {
					return fault
				}
				return nil
			})
			err := script(w)
			if err != nil && !injected(err) {
				return fmt.Errorf("fault %v at %d: %w", fault, n, err)
			}
			if err := openEverywhere(w, seed, n); err != nil {
				return fmt.Errorf("fault %v at %d: %w", fault, n, err)
			}
			if err == nil && fault == simfs.ErrCrashed {
				return nil // no operation n
			}
		}
	}
}

// openEverywhere crashes Open at every second operation, starting at from.
func openEverywhere(w *crashSim, seed uint64, from int64) error {
	for _, kind := range []simfs.Survival{simfs.Strict, simfs.Random, simfs.Kill} {
		for m := 1 + (from+int64(kind))%2; ; m += 2 {
			f := w.fork(kind, seed)
			f.setFault(simfs.CrashAt(m))
			err := f.open()
			if err != nil && !injected(err) {
				return fmt.Errorf("kind %v: %w", kind, err)
			}
			done := err == nil
			again := simfs.Random
			if m%3 == 0 {
				again = simfs.Kill
			}
			g := f.fork(again, seed)
			if err := g.open(); err != nil {
				return fmt.Errorf("kind %v, open crashed at %d with %v: %w", kind, m, again, err)
			}
			if done {
				break
			}
		}
	}
	return nil
}

// killedOpens repeatedly kills or fails Open at the same sync, then loses power during Open.
func killedOpens(seed uint64, cfg storage.Config) error {
	w := newCrashSim(seed, cfg, 8)
	if err := script(w); err != nil {
		return err
	}
	for _, fault := range []error{simfs.ErrCrashed, errInjected} {
		for n := int64(1); n <= 6; n++ {
			if err := killedAtSync(w, seed, fault, n); err != nil {
				return fmt.Errorf("%w at sync %d: %w", fault, n, err)
			}
		}
	}
	return nil
}

func killedAtSync(w *crashSim, seed uint64, fault error, n int64) error {
	f := w
	for opens := range 8 {
		f = f.fork(simfs.Kill, seed)
		f.setFault(failNth(n, fault, func(op simfs.Op) bool {
			return op.Kind == simfs.OpSync && strings.HasPrefix(op.Path, "/node/journal/")
		}))
		if err := f.open(); err != nil && !injected(err) {
			return err
		}
		f = f.fork(simfs.Kill, seed)
		if err := f.countFiles(7); err != nil {
			return err
		}
		if opens > 2 {
			continue
		}
		for k := int64(1); k <= 24; k++ {
			g := f.fork(simfs.Kill, seed)
			g.setFault(simfs.CrashAt(k))
			if err := g.open(); err != nil && !injected(err) {
				return err
			}
			g = g.fork(simfs.Strict, seed)
			if err := g.open(); err != nil {
				return fmt.Errorf("power lost at %d: %w", k, err)
			}
		}
	}
	return nil
}

// openTwice follows a killed or failed checkpoint with an Open that is killed at each
// operation, and then with one that loses power at each operation. This exposes table pages
// that exist only in the page cache.
func openTwice(seed uint64, cfg storage.Config) error {
	for _, fault := range []error{nil, simfs.ErrCrashed, errInjected} {
		w := newCrashSim(seed, cfg, 8)
		n := 0
		w.setFault(func(op simfs.Op) error {
			if op.Kind == simfs.OpSync && strings.Contains(op.Path, "journal/checkpoint.") {
				n++
				if n == 3 { // the Open of a new directory has synced two
					return fault
				}
			}
			return nil
		})
		if err := script(w); err != nil && !injected(err) {
			return err
		}
		if err := killAndCut(w, seed); err != nil {
			return fmt.Errorf("after %v: %w", fault, err)
		}
	}
	return nil
}

func killAndCut(w *crashSim, seed uint64) error {
	for m := int64(1); ; m++ {
		f := w.fork(simfs.Kill, seed)
		f.setFault(simfs.CrashAt(m))
		err := f.open()
		if err != nil && !injected(err) {
			return err
		}
		done := err == nil
		for k := int64(1); ; k++ {
			g := f.fork(simfs.Kill, seed)
			g.setFault(simfs.CrashAt(k))
			if err = g.open(); err != nil && !injected(err) {
				return fmt.Errorf("killed at %d: %w", m, err)
			}
			for image := range uint64(2) {
				h := g.fork(simfs.Random, image)
				if err := h.open(); err != nil {
					return fmt.Errorf("killed at %d, power lost at %d: %w", m, k, err)
				}
			}
			if err == nil {
				break
			}
		}
		if done {
			return nil
		}
	}
}

// damaged corrupts one position of the journal at a time, after a final empty round, and opens
// the store.
func damaged(seed uint64, cfg storage.Config) error {
	w := newCrashSim(seed, cfg, 8)
	if err := script(w); err != nil {
		return err
	}
	names, err := w.fs.List("/node/journal")
	if err != nil {
		return err
	}
	w.fs.Crash(simfs.Strict) // SYNCED is as old as the Open: the journal alone must show the damage
	for _, name := range names {
		for at := int64(0); at < 128<<10; at += 512 {
			f := w.fork(simfs.Strict, seed)
			path := "/node/journal/" + name
			info, err := f.fs.Stat(path)
			if err != nil {
				return err
			}
			if at >= info.Size() {
				break
			}
			if at%4096 == 512 {
				err = f.fs.ZeroPage(path, at)
			} else {
				err = f.fs.Flip(path, at+f.rng.Int64N(min(512, info.Size()-at)), 3)
			}
			if err != nil {
				return err
			}
			err = f.open()
			var damage *storage.DamageError
			if err != nil && (!errors.As(err, &damage) || strings.HasPrefix(name, "checkpoint")) {
				return fmt.Errorf("%s changed at %d: %w", name, at, err)
			}
		}
	}
	return nil
}

// A synced round after a corrupt one is found whatever the journal's file size.
//
// Property: S3
func TestDamageIsFoundInFilesOfOddSizes(t *testing.T) {
	for _, size := range []int64{40<<10 + 1, 40<<10 + 4095, 1<<20 - 1, 1<<20 + 1, 2<<20 + 5000} {
		fs := simfs.New(1)
		s := openTest(t, fs)
		for range 5 {
			require.NoError(t, s.WriteRound(nil))
		}
		require.NoError(t, s.Close())
		fs = fs.Crash(simfs.Kill)
		require.NoError(t, fs.Truncate("/node/journal/2.journal", size))
		for _, page := range []int64{3, 4, 5} { // the sixth is left
			require.NoError(t, fs.Flip("/node/journal/2.journal", page*4096+1, 1))
		}
		_, err := storage.Open(testConfig(fs))
		var damage *storage.DamageError
		require.ErrorAs(t, err, &damage, "a file of %d bytes", size)
		require.Equal(t, int64(3*4096), damage.Offset)
	}
}

func seeds(n uint64) uint64 {
	if longtest.Quick() {
		return n/5 + 1
	}
	return n
}

// Property: R2, S1
// Property: R23
// Property: S8
// Property: S12
func TestCrashesAtRandom(t *testing.T) {
	for seed := range seeds(120) {
		require.NoError(t, randomly(seed, testConfig(nil)), "seed %d", seed)
	}
}

// Property: R31
// Property: R22
// Property: S8
func TestCrashesEverywhere(t *testing.T) {
	longtest.SkipSlow(t)
	every := int64(1)
	if longtest.Quick() {
		every = 5
	}
	require.NoError(t, everywhere(1, testConfig(nil), every))
}

// Property: S12
func TestCrashesInOpen(t *testing.T) {
	longtest.SkipSlow(t)
	for seed := range seeds(2) {
		require.NoError(t, openTwice(seed, testConfig(nil)), "seed %d", seed)
	}
}

// Property: S12
func TestKilledOpensPinNoFiles(t *testing.T) {
	longtest.SkipSlow(t)
	require.NoError(t, killedOpens(1, testConfig(nil)))
}

// Property: S3
func TestDamageIsNoTornTail(t *testing.T) {
	for seed := range seeds(3) {
		require.NoError(t, damaged(seed, testConfig(nil)), "seed %d", seed)
	}
	require.NoError(t, damaged(31, testConfig(nil)), "a seed that damages a closed generation's end")
}

// Few seeds reach a state in which these two rules matter. The entries in
// internal/suite/mutants fail if the seeds below no longer do.
//
// Property: S12
func TestCrashesInRareStates(t *testing.T) {
	t.Run("failed log", func(t *testing.T) {
		require.NoError(t, randomly(165, testConfig(nil)))
	})
	t.Run("order of tables", func(t *testing.T) {
		longtest.Skip(t)
		require.NoError(t, openTwice(8, testConfig(nil)))
	})
}
