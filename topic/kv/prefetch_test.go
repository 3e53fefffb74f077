package kv_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/topictest"
)

func TestABatchSharesTheReadsThatCostRoundTrips(t *testing.T) {
	runDistant(t, func(s *service) {
		const accounts = 30
		records := make([]stele.ConsumerRecord, 2*accounts)
		var owners []kv.Op
		for i := range records {
			records[i] = topictest.ConsumerRecord(stele.Record{Key: fmt.Append(nil, "owner/", i)})
			owners = append(owners, kv.Put(string(records[i].Key), fmt.Append(nil, "sum/", i%accounts)))
		}
		s.store.commit(owners...)

		began := time.Now()
		s.OK(s.store.Get(s.Ctx, "owner/0"))
		read := time.Since(began)

		// The first run loses, so that the reads of the second cost a round trip on a member too.
		lost := false
		began = time.Now()
		s.NoError(s.store.OnceEach(s.Ctx, records, "sum", func(ctx context.Context, tx *kv.Tx, r stele.ConsumerRecord) error {
			owner, err := tx.Get(ctx, string(r.Key))
			if err != nil {
				return err
			}
			add(ctx, tx, string(owner.Value), 1)

			if !lost {
				lost = true
				s.store.commit(owners[0])
			}
			return nil
		}))
		s.Less(time.Since(began), 25*read, "there are 90 keys")

		sums := s.store.all("sum/")
		s.Len(sums, accounts)
		for _, sum := range sums {
			s.Regexp("=2$", sum)
		}
	})
}

func TestABatchThatReadsLocallyRunsItsFunctionOnce(t *testing.T) {
	runService(t, 1, func(s *service) {
		records := make([]stele.ConsumerRecord, 20)
		for i := range records {
			records[i] = topictest.ConsumerRecord(stele.Record{Key: fmt.Append(nil, i)})
		}
		s.store.put("opened", "") // the local copy serves

		runs := 0
		s.NoError(s.store.OnceEach(s.Ctx, records, "sum", func(ctx context.Context, tx *kv.Tx, r stele.ConsumerRecord) error {
			runs++
			add(ctx, tx, string(r.Key), 1)
			return nil
		}))
		s.Equal(len(records), runs)
	})
}
