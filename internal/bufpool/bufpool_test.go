package bufpool

import (
	"sync"
	"testing"
)

func TestEachPoolHasOneCapacity(t *testing.T) {
	capacities := map[*sync.Pool]int{}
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
