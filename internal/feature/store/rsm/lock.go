package rsm

import (
	"context"
	"math"

	"golang.org/x/sync/semaphore"
)

// A machineLock is a fair sync.RWMutex whose readers can give up. It is held while the host's
// code runs, which may take any time.
type machineLock struct{ s *semaphore.Weighted }

const allReaders = math.MaxInt32

func newMachineLock() machineLock { return machineLock{semaphore.NewWeighted(allReaders)} }

func (l machineLock) Lock()    { _ = l.s.Acquire(context.Background(), allReaders) }
func (l machineLock) Unlock()  { l.s.Release(allReaders) }
func (l machineLock) RLock()   { _ = l.RLockContext(context.Background()) }
func (l machineLock) RUnlock() { l.s.Release(1) }

// RLockContext is like RLock, but fails if ctx ends first.
func (l machineLock) RLockContext(ctx context.Context) error { return l.s.Acquire(ctx, 1) }
