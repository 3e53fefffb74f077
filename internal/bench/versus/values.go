package main

import (
	"bytes"
	"fmt"
	"math/rand/v2"
)

// jsonBytes is the total size of the JSON values. It exceeds any batch, in which repeated values
// would compress unrealistically well.
const jsonBytes = 4 << 20

// jsonValues returns n orders of size bytes each, with random IDs and amounts. An order is cut short
// if size is below 100.
func jsonValues(size, n int) [][]byte {
	random := rand.New(rand.NewPCG(1, 2))
	pick := func(words ...string) string { return words[random.IntN(len(words))] }
	values := make([][]byte, n)
	for i := range values {
		v := fmt.Appendf(nil, `{"id":"%016x","customer":%d,"status":%q,"items":[`,
			random.Uint64(), random.IntN(1e6), pick("new", "paid", "shipped"))
		for comma := ""; ; comma = "," {
			item := fmt.Sprintf(`%s{"sku":"SKU-%05d","category":%q,"quantity":%d,"unit_price":%d.99,"currency":"EUR","warehouse":%q}`, comma,
				random.IntN(1e5), pick("books", "garden", "kitchen", "toys"), 1+random.IntN(5), random.IntN(200), pick("north", "south", "central"))
			if len(v)+len(item)+2 > size {
				break
			}
			v = append(v, item...)
		}
		v = append(v, "]}"...)
		values[i] = append(v, bytes.Repeat([]byte{' '}, max(size-len(v), 0))...)[:size]
	}
	return values
}
