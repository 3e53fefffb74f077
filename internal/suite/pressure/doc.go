// Package pressure tests that a cluster slows down, and does not collapse, when it is offered more work than its
// disks or a link can take. The nodes use the TCP transport and default settings, in virtual time.
package pressure
