import { clusterView } from './cluster.js';
import { start } from './shell.js';

start({ views: { cluster: clusterView } });
