// Package newcomer runs the reading programs of the manual on a cluster that has lived, as a new user would: with default
// settings, and a first start that is quick, slow, failing or cut short by a restart. No program may get an error from Stele,
// and each must handle every record that its topic still has at the end.
//
// The recipes for views and the examples run on such a cluster in their own packages.
package newcomer
