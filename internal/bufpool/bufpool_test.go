package bufpool

import (
	"runtime/debug"
	"testing"
)

func TestEachPoolHasOneCapacity(t *testing.T) {
	capacities := map[*class]int{}
	for size := 0; size <= 1<<maxBits+64; size += 64 {
		for _, size := range []int{size, size + 1} {
			pool, capacity := classOf(size)
			if capacity < size || capacity > size+size/4 {
				t.Fatalf("capacity for %d bytes is %d", size, capacity)
			}
			if pool == nil {
				continue
			}
			if other, ok := capacities[pool]; ok && other != capacity {
				t.Fatalf("capacities %d and %d share a pool", other, capacity)
			}
			capacities[pool] = capacity
		}
	}
	if len(capacities) != len(pools) {
		t.Errorf("%d of %d pools are used", len(capacities), len(pools))
	}
}

func TestGetAfterPutOfAnySlice(t *testing.T) {
	for _, size := range []int{0, 1, 512, 513, 1000, 1024, 1 << maxBits, 1<<maxBits + 1} {
		Put(make([]byte, size))
		for _, want := range []int{size, size + 1} {
			if b := Get(want); len(b) != 0 || cap(b) < want {
				t.Errorf("Get(%d) has length %d and capacity %d", want, len(b), cap(b))
			}
		}
	}
}

func TestABurstIsNotKept(t *testing.T) {
	defer debug.SetGCPercent(debug.SetGCPercent(-1)) // collections empty the class
	const size, burst = 64 << 10, 200
	var c class
	for round := range 2 {
		for range burst {
			c.put(make([]byte, size))
		}
		kept := 0
		for b := c.get(); b != nil; b = c.get() {
			kept += cap(b)
		}
		if kept == 0 || kept > maxIdle {
			t.Errorf("round %d: kept %d bytes, want 1 to %d", round, kept, maxIdle)
		}
	}
}

func TestCollectedSlicesMakeRoom(t *testing.T) {
	var c class
	c.idle.Store(maxIdle) // as after a collection has emptied a full class
	for range 100 {       // a sync.Pool may drop any slice
		if c.get() != nil {
			return
		}
		c.put(make([]byte, 1024))
	}
	t.Error("the class takes no more slices")
}
