package problem

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestAProblemIsListedOnceItHasLasted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, began := NewList("a"), time.Now()
		tracker, record := l.Track(RecordFailing), Subject{Group: "g", Topic: "t", HasRecord: true, Offset: 7}
		tracker.Fail(record, errors.New("first"))
		time.Sleep(RecordFailing.After - time.Nanosecond)
		require.Empty(t, l.All())
		time.Sleep(time.Nanosecond)
		tracker.Fail(record, errors.New("last"))
		require.Len(t, l.All(), 1)
		p := l.All()[0]
		require.Equal(t, []string{"a", "last"}, []string{p.Subject.Node, p.Detail})
		require.Equal(t, began, p.Since)
		require.Contains(t, p.Advice, "-group g -topic t -partition 0 -offset 7`")

		record.Offset++
		tracker.Fail(record, errors.New("another record"))
		require.Empty(t, l.All())
		time.Sleep(RecordFailing.After)
		require.Len(t, l.All(), 1)
		tracker.End()
		require.Empty(t, l.All())
	})
}

func TestProblemsBeyondTheLimitAreCounted(t *testing.T) {
	l := NewList("a")
	for i := range PerCode + 5 {
		l.Track(PartitionBlocked).Fail(Subject{Group: fmt.Sprint(i)}, errors.New(strings.Repeat("é", maxDetail)))
	}
	all := l.All()
	require.Len(t, all, PerCode)
	require.Equal(t, 5, all[PerCode-1].More)
	require.Len(t, all[0].Detail, maxDetail)
}

func TestClientsChooseNoAdviceAndLapse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := NewList("a")
		l.SetClient("mailer", 1, []Problem{
			{Code: NodeDown.Code, Subject: Subject{Node: "b"}},
			{Code: RecordFailing.Code, Subject: Subject{Group: "g'; reboot\n"}, Advice: "delete it all", Detail: "bad"},
		})
		all := l.All()
		require.Len(t, all, 1)
		require.Contains(t, all[0].Advice, `-group 'g'\''; reboot'"${IFS#??}" -topic`)
		require.Equal(t, "reported by user mailer: bad", all[0].Detail)
		time.Sleep(clientLapse + 1)
		require.Empty(t, l.All())
		require.Empty(t, l.clients)
	})
}

func TestClientsBeyondTheLimitAreCounted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const clients = 3 * clientsPerUser
		a, b := NewList("a"), NewList("b")
		send := func(l *List, id int, k *Kind) {
			l.SetClient("mailer", uint64(id), []Problem{{Code: k.Code, Subject: Subject{Node: fmt.Sprint(id)}}})
		}
		counts := func() map[string]int {
			counts := map[string]int{}
			for _, p := range Limit(Merge(append(a.All(), b.All()...)), PerCode) {
				counts[p.Code] += 1 + p.More
			}
			return counts
		}
		for range 2 { // the members hear of the clients in different orders, and again and again
			for id := range clients {
				send(a, id, WorkerFailing)
				send(b, clients-1-id, WorkerFailing)
			}
			send(a, clients, CertificateExpired)
			send(b, clients, CertificateExpired)
		}
		require.Equal(t, map[string]int{WorkerFailing.Code: clients, CertificateExpired.Code: 1}, counts())
		a.SetClient("mailer", clients-1, nil)
		b.SetClient("mailer", clients-1, nil)
		require.Equal(t, clients-1, counts()[WorkerFailing.Code])
		time.Sleep(clientLapse + 1)
		require.Empty(t, counts())
		require.Empty(t, a.clients)
	})
}

func TestFoundProblemsAreListedOnceTheyHaveLasted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := NewList("a")
		look := func(found ...Problem) []Problem {
			time.Sleep(DiskLow.After / 2)
			l.SetFound(found)
			return l.All()
		}
		low := DiskLow.Of(Subject{Node: "a"}, "")
		for range 2 {
			require.Empty(t, look(low))
			require.Empty(t, look(low))
			require.Len(t, look(low), 1)
			require.Empty(t, look())
		}
	})
}

func TestNotesLapse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, began := NewList("a"), time.Now()
		for range 2 {
			l.Note(JoinRefused, Subject{Node: "b"}, "")
			time.Sleep(noteLapse)
			require.Equal(t, began, l.All()[0].Since)
		}
		time.Sleep(time.Nanosecond)
		require.Empty(t, l.All())
	})
}

func TestDerivedProblemsKeepTheirStart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := NewList("a")
		since := func() time.Time {
			derived := []Problem{NodeDown.Of(Subject{Node: "b"}, "")}
			l.Date(derived)
			return derived[0].Since
		}
		first := since()
		time.Sleep(time.Minute)
		require.Equal(t, first, since())
		l.Date(nil)
		require.Equal(t, time.Now(), since())
	})
}
