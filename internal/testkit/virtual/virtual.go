// Package virtual provides the date and waits for tests inside a testing/synctest bubble.
//
// Timers in a bubble start together and have round periods. A test that sleeps for a round
// duration wakes with them and may see their work half done, such as a removed file whose event
// is still pending. Time advances only when every goroutine is blocked, so these functions
// return a nanosecond later. Unlike synctest.Wait, they may be called concurrently.
package virtual

import "time"

// Sleep advances time by d and waits for all work that is due.
func Sleep(d time.Duration) { time.Sleep(d + time.Nanosecond) }

// Until polls a condition and reports whether it held within limit. It returns after all other
// work of that instant has finished.
func Until(limit, every time.Duration, holds func() bool) bool {
	deadline := time.Now().Add(limit)
	for Sleep(0); !holds(); Sleep(every) {
		if time.Now().After(deadline) {
			return false
		}
	}
	Sleep(0)
	return true
}
