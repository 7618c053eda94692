import { clusterView } from './cluster.js';
import { demoView } from './demo.js';
import { stylesheet } from './dom.js';
import { start } from './shell.js';

stylesheet('assets/demo.css');
start({
  views: { demo: demoView, cluster: clusterView },
  from: ['fra-1', 'fra-2', 'iad-1', 'iad-2', 'nrt-1'],
  gone: 'The demo has ended. Start it again with: quorate demo',
});
