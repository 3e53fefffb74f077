package pebblestore

import (
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/simfs"
)

// Several users overfill one table with the same keys.
func TestPresenceHasNoAbsentKey(t *testing.T) {
	db := open(t, simfs.New(1))
	db.engine.presence.bytes = 4 * bucketBytes

	var users sync.WaitGroup
	for seed := range uint64(4) {
		users.Go(func() {
			rng := rand.New(rand.NewPCG(seed, 0))
			p := db.NewPresence()
			model := map[string]bool{}
			hits := 0
			for range 20_000 {
				key := fmt.Sprint(rng.IntN(60))
				if p.Has(key) {
					hits++
					if !assert.True(t, model[key], "seed %d", seed) {
						return
					}
				}
				model[key] = rng.IntN(4) > 0
				p.Set(key, model[key])
			}
			assert.Greater(t, hits, 500)
		})
	}
	users.Wait()
	require.NoError(t, db.Close())
}
